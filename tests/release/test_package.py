"""Quick tests of config/package/, without installing anything. GCACHE_TESTED names the executable."""

import configparser
import os
import re
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[2] / "config/package"
GCACHE = os.environ["GCACHE_TESTED"]


def output(*command: str | Path, cwd: Path | None = None) -> str:
    return subprocess.check_output(command, cwd=cwd, text=True).strip()


def seconds(duration: str) -> int:
    return int(duration.removesuffix("s"))


class Version(unittest.TestCase):
    def setUp(self) -> None:
        self.repository = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.git("init", "--quiet")

    def git(self, *args: str) -> str:
        settings = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        return output("git", *settings, *args, cwd=self.repository)

    def commit(self) -> str:
        self.git("commit", "--quiet", "--allow-empty", "--message", "test")
        return self.git("rev-parse", "--short=12", "HEAD")

    def version(self, text: str, override: str = "", directory: str = ".") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [PACKAGE / "version", text],
            cwd=self.repository / directory,
            env={**os.environ, "GCACHE_PACKAGE_VERSION": override},
            capture_output=True,
            text=True,
        )

    def test_each_commit_and_release_is_an_upgrade(self) -> None:
        releases = ["0.1.0"] * 11 + ["0.1.1", "0.10.0-rc.1", "0.10.0"]
        texts = ["gcache 0.1.0 (unknown)", *(f"gcache {release} ({self.commit()})" for release in releases)]
        versions = [self.version(text).stdout.strip() for text in texts]
        self.assertEqual(versions[0], "0.1.0")
        self.assertRegex(versions[1], r"^0\.1\.0\+1\.g[0-9a-f]{12}$")
        for older, newer in zip(versions, versions[1:], strict=False):
            output("dpkg", "--compare-versions", older, "lt", newer)

    def test_a_version_that_would_sort_wrongly_is_refused(self) -> None:
        text = f"gcache 0.1.0 ({self.commit()})"
        self.git("clone", "--quiet", "--depth=1", self.repository.as_uri(), "shallow")
        for result, cause in [
            (self.version(text, directory="shallow"), "shallow clone"),
            (self.version("gcache 0.1.0 (0123456789ab)"), "not in this repository"),
            (self.version(text, override="v1/2"), "must start with a digit"),
        ]:
            self.assertNotEqual(result.returncode, 0)
            self.assertIn(cause, result.stderr)
        self.assertEqual(self.version(text, override="2.0~test", directory="shallow").stdout, "2.0~test\n")


class Services(unittest.TestCase):
    def test_the_examples_are_valid_and_stop_within_the_timeout_of_their_unit(self) -> None:
        for command, service, role, delay in [
            ("serve", "gcache", "node", "leave_timeout"),
            ("node", "gcache-node", "node", "leave_timeout"),
            ("frontend", "gcache-frontend", "frontend", "drain_delay"),
        ]:
            output(GCACHE, command, "--config", PACKAGE / f"{command}.toml", "--print-config")
            defaults = tomllib.loads((PACKAGE / "../default.toml").read_text())
            example = tomllib.loads((PACKAGE / f"{command}.toml").read_text())
            settings = defaults["process"] | defaults[role] | example.get("process", {}) | example[role]
            unit = configparser.ConfigParser(strict=False)
            unit.read(PACKAGE / f"{service}.service")
            needed = seconds(settings[delay]) + seconds(settings["shutdown_grace"])
            self.assertGreater(seconds(unit["Service"]["TimeoutStopSec"]), needed)


class Setup(unittest.TestCase):
    def test_a_password_does_not_stay_in_its_arguments(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        # The script stops at its first call of systemctl, which prints the script's command line.
        for name, body in {"id": "echo 0", "systemctl": "cat /proc/$PPID/cmdline; exit 1"}.items():
            (directory / name).write_text(f"#!/bin/sh\n{body}\n")
            (directory / name).chmod(0o755)
        for arguments in (
            ["postgres://app:it's-secret@db/app", "users"],
            ["host=db password = secret"],
            ["--learn", "postgres://db/app?password=secret"],
            ["--learn", "postgres://admin@db/app", "--role-url=postgres://gcache:secret@db/app"],
        ):
            environment = {"PATH": f"{directory}:{os.environ['PATH']}"}
            command = [PACKAGE / "gcache-setup", *arguments]
            done = subprocess.run(command, env=environment, capture_output=True, text=True)
            self.assertIn("systemd is not running", done.stderr)
            self.assertIn("gcache-setup", done.stdout)
            self.assertNotIn("secret", done.stdout)


class Deb(unittest.TestCase):
    def test_the_deb_has_its_files_and_dependencies(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="gcache package ")))
        output(PACKAGE / "build", "--quick", GCACHE, directory)
        output("sha256sum", "--check", "SHA256SUMS", cwd=directory)
        (deb,), (wheel,), (tarball,) = map(directory.glob, ["*.deb", "*.whl", "*.tgz"])
        self.assertEqual({it.stat().st_mode & 0o777 for it in directory.iterdir()}, {0o644})
        self.assertRegex(output("dpkg-deb", "--field", deb, "Depends"), r"libc6 \(>= .*libstdc\+\+6 \(>= ")
        conffiles = output("dpkg-deb", "--info", deb, "conffiles").split()
        self.assertLessEqual({"/etc/gcache/node.toml", "/etc/gcache/frontend.toml"}, set(conffiles))
        contents = output("dpkg-deb", "--contents", deb)
        for path in [
            "bin/gcache",
            "bin/gcache-setup",
            "lib/systemd/system/gcache.service",
            "lib/systemd/system/gcache-node.service",
            "lib/systemd/system/gcache-frontend.service",
            "lib/systemd/system/gcache-proxy.service",
            "share/bash-completion/completions/gcache",
            "share/zsh/vendor-completions/_gcache",
            "share/fish/vendor_completions.d/gcache.fish",
            "share/doc/gcache/docs/one-machine.md",
            "share/doc/gcache/docs/runbooks.md",
            "share/doc/gcache/examples/django/pyproject.toml",
            "share/doc/gcache/examples/node-postgres/package.json",
            f"share/gcache/{wheel.name}",
            f"share/gcache/{tarball.name}",
            "share/man/man1/gcache.1.gz",
            "share/man/man1/gcache-node.1.gz",
        ]:
            self.assertRegex(contents, rf"(?m)root/root +[1-9].* \./usr/{re.escape(path)}$")
        # dpkg would delete an empty data directory that the package owns.
        self.assertNotIn("./var", contents)

    def test_the_packaged_manual_has_no_dead_links(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        output(PACKAGE / "build", "--quick", GCACHE, directory)
        output("dpkg-deb", "--extract", *directory.glob("*.deb"), directory / "root")
        manual = directory / "root/usr/share/doc/gcache"
        links = [
            (page.relative_to(manual), target)
            for page in manual.rglob("*.md")
            for target in re.findall(r"\]\(([^):#\s]+)[#)]", page.read_text())
        ]
        self.assertIn((Path("README.md"), "docs/images/processes.svg"), links)
        self.assertEqual([(page, target) for page, target in links if not (manual / page.parent / target).exists()], [])
        self.assertIn(
            "Benchmarks (`bench/README.md` in the source repository)", (manual / "docs/README.md").read_text()
        )
