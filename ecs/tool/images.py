"""Images: ours, as `just image` makes it, and those of others, all in the account's own registry and named by digest."""

import base64
import pathlib
import platform
import re
import shutil
import subprocess
import tempfile

from . import aws, polling
from .aws import Failed, Lacking, say

# What stands beside gcache, by the parameter that takes it.
OTHERS = {
    "PrometheusImage": "prom/prometheus:v3.5.0",
    "GrafanaImage": "grafana/grafana:13.4.1",
    "ExporterImage": "prometheuscommunity/yet-another-cloudwatch-exporter:v0.62.1",
    "AlertmanagerImage": "prom/alertmanager:v0.28.1",
    "AwsCliImage": "amazon/aws-cli:2.28.0",
}

NAME = "gcache"

# How long a copied image may take to appear in the registry, in seconds.
PUSH_TIMEOUT = 60


def digest(tag):
    """The digest of what the registry has under this tag; none if there is nothing."""
    found = aws.find("ecr", "describe-images", "--repository-name", NAME, "--image-ids", f"imageTag={tag}")
    return found["imageDetails"][0]["imageDigest"] if found and found["imageDetails"] else None


def skopeo(*arguments, stdin=None):
    if not shutil.which("skopeo"):
        raise Lacking(aws.message([f"skopeo: {aws.HOW['skopeo']}"]))
    done = subprocess.run(["skopeo", *arguments], input=stdin, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failed(f"skopeo {arguments[0]}: {done.stderr.strip()}")


def copy(source, repository, tag):
    """Copies an image to the registry unless it is there; its name with the digest."""
    known = digest(tag)
    if not known:
        say(f"image: {source} -> {repository}:{tag}")
        token = aws.call("ecr", "get-authorization-token")["authorizationData"][0]["authorizationToken"]
        password = base64.b64decode(token).decode().partition(":")[2]
        with tempfile.TemporaryDirectory() as folder:
            held = f"--authfile={folder}/login.json"
            # Not as an argument, which everybody on this machine could read.
            skopeo("login", held, "--username=AWS", "--password-stdin", repository.split("/")[0], stdin=password)
            skopeo("copy", "--quiet", "--override-os=linux", "--override-arch=amd64", held, source, f"docker://{repository}:{tag}")
        known = next(filter(None, (digest(tag) for _ in polling.until(PUSH_TIMEOUT))), None)
        if not known:
            raise Failed(f"image {repository}:{tag} is missing after it was copied; run the command again")
    return f"{repository}@{known}"


def check_machine():
    """Our image is for the machine that makes it, and the tasks have another one than some people."""
    if platform.machine() not in ("x86_64", "AMD64"):
        raise Lacking("an x86-64 machine is required: tasks run on x86-64, and the image is built for this machine's architecture")


def of_ours(folder, repository):
    """Copies the image that `just image` has made; its name with the digest."""
    archive = pathlib.Path(folder) / "gcache.tar"
    if not archive.exists():
        raise Lacking(f"image archive {archive} not found; build it with './justw image'")
    made = (pathlib.Path(folder) / "id").read_text().strip()
    return copy(f"docker-archive:{archive}", repository, made[:16])


def of_others(repository, values):
    """The images that stand beside ours, unless the environment names its own."""
    named = {}
    for parameter, source in OTHERS.items():
        if values.get("Monitoring") == "false" and parameter != "AwsCliImage":
            continue
        tag = re.sub(r"[^A-Za-z0-9.-]", "-", source)
        named[parameter] = values.get(parameter) or copy(f"docker://{source}", repository, tag)
    return named
