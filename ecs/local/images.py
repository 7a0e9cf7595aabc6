"""Images: folders of files by their digest, and what stands here for images of others."""

import hashlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tarfile

HERE = pathlib.Path(__file__).resolve().parent

# As text: tasks have a /tmp of their own, where this file may be.
STAND_IN = [sys.executable, "-c", (HERE / "stand_in.py").read_text()]

# Programs of this machine in place of images that cannot be had here, by the name in ecs/env/local.json.
STAND_INS = {
    "prometheus": ["prometheus"],
    # It passes on what we know in place of CloudWatch.
    "exporter": [*STAND_IN, "5000"],
    "grafana": [*STAND_IN, "3000"],
    # Their definitions say what runs.
    "alertmanager": [],
    "aws-cli": [],
}

# What a runtime makes where an image lacks it.
PLACES = ["proc", "dev", "tmp", "data", "monitoring"]


class Images:
    """The images of this machine."""

    def __init__(self, folder):
        self.folder = folder
        self.folder.mkdir()

    def keep(self, digest, make):
        """Makes the files of an image unless they are there."""
        kept = self.folder / digest.removeprefix("sha256:")
        if not kept.exists():
            making = kept.with_suffix(".new")
            shutil.rmtree(making, ignore_errors=True)
            make(making)
            for place in PLACES:
                (making / place).mkdir(exist_ok=True)
            making.rename(kept)

    def of_executable(self, executable):
        """Makes an image of an executable; its name."""
        with open(executable, "rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        script = HERE.parent / "image/files"
        self.keep(digest, lambda folder: subprocess.run([script, executable, folder], check=True))
        return f"local/gcache@sha256:{digest}"

    def of_archive(self, archive, digest):
        """Unpacks what `docker save` and buildah write."""

        def unpack(folder):
            folder.mkdir()
            with tarfile.open(archive) as packed:
                (manifest,) = json.load(packed.extractfile("manifest.json"))
                for layer in manifest["Layers"]:
                    # The Python of Debian 12 has no extraction filters.
                    subprocess.run(["tar", "-x", "-C", folder], input=packed.extractfile(layer).read(), check=True)

        self.keep(digest, unpack)

    def root(self, image):
        """The arguments of bwrap for an image's files, and the command that it begins with."""
        name, _, digest = image.partition("@sha256:")
        kept = self.folder / digest
        if digest and kept.exists():
            # The databases' authority is another one here.
            trusted = ["--ro-bind", str(self.folder.parent / "ca.pem"), "/etc/ssl/certs/rds.pem"]
            return ["--ro-bind", str(kept), "/", *trusted], ["/gcache"]
        command = STAND_INS.get(name.rsplit("/", 1)[-1].split(":")[0])
        if command is None:
            raise FileNotFoundError(f"CannotPullContainerError: image {image} not found")
        # The whole machine, and room for what is mounted beside it.
        ours = [f"/{each}" for each in os.listdir("/") if each not in PLACES and not os.path.islink(f"/{each}")]
        links = [(os.readlink(f"/{each}"), f"/{each}") for each in os.listdir("/") if os.path.islink(f"/{each}")]
        binds = [argument for each in ours for argument in ("--ro-bind", each, each)]
        return [*binds, *(argument for link in links for argument in ("--symlink", *link))], command
