"""What `justw` requires and installs for the AWS recipes, on imitated systems that have only a few commands."""

import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

SERVERS = {"postgresql", "pgbouncer", "haproxy", "varnish"}


def aws_recipes():
    return re.findall(r'^\[group\("AWS"\)\]\n([\w-]+)', (ROOT / "justfile").read_text(), re.M)


class Justw(unittest.TestCase):
    def system(self, name, *real, **scripts):
        """Makes the only directory of PATH, with `real` commands and shell scripts."""
        self.bin = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for command in ("dirname", *real):
            (self.bin / command).symlink_to(shutil.which(command))
        for command, script in {"uname": f"echo {name}", **scripts}.items():
            file = self.bin / command.replace("_", "-")
            file.write_text(f"#!/bin/sh\n{script}\n")
            file.chmod(0o755)

    def justw(self, line):
        env = {"PATH": str(self.bin), "HOME": str(self.bin), "PYTHONDONTWRITEBYTECODE": "1"}
        command = [ROOT / "justw", *line.split()]
        done = subprocess.run(command, cwd=self.bin, env=env, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def test_aws_recipes_need_only_python(self):
        lines = [f"{recipe} prod" for recipe in aws_recipes() if recipe != "deploy"]
        self.assertIn("recover prod", lines)
        lines += [f"deploy prod {word}" for word in ("--keep-images", "--dry-run", "--check", "Image=a", "--help")]
        for name in ("Darwin", "Linux"):
            self.system(name, python3='[ "$1" = -c ] || echo "$@"')
            for line in lines:
                with self.subTest(system=name, line=line):
                    code, output = self.justw(line)
                    self.assertEqual(code, 0, output)
                    self.assertRegex(output, f"^-m local.launch .* {line}\n$")

    def test_the_tool_runs_with_the_standard_library_and_passes_its_exit_code_on(self):
        self.system("Darwin", python3=f'exec {sys.executable} -S "$@"')
        code, output = self.justw("status prod")
        self.assertEqual(code, 2, output)
        self.assertIn("install the AWS CLI", output)

    def test_a_missing_or_old_python_is_named(self):
        for scripts in ({}, {"python3": "exit 1"}):
            self.system("Darwin", **scripts)
            code, output = self.justw("status prod")
            self.assertEqual(code, 2, output)
            self.assertIn("Python 3.11", output)

    def test_a_deployment_that_builds_names_its_alternatives_on_other_systems(self):
        self.system("Darwin")
        code, output = self.justw("deploy prod")
        self.assertEqual(code, 1, output)
        self.assertIn("--keep-images", output)

    def test_building_an_image_installs_no_server(self):
        # Without root and sudo, it only prints what it would install.
        stubs = {"id": "echo 1000", "rustc": "echo rustc 9.0.0", "dpkg_query": "exit 1"}
        self.system("Linux", "sed", "cut", "sort", "head", **stubs, just="", cargo="", apt_get="exit 1")
        for line, tools in (("deploy prod", {"buildah", "skopeo"}), ("image", {"skopeo"}), ("release", set())):
            packages = set(self.justw(line)[1].partition("--no-install-recommends")[2].split())
            self.assertLessEqual({"clang", *tools}, packages, line)
            self.assertEqual(packages & SERVERS, set(), line)

    def test_only_the_full_test_run_installs_proxies(self):
        stubs = {"id": "echo 1000", "rustc": "echo rustc 9.0.0", "dpkg_query": "exit 1"}
        self.system("Linux", "sed", "cut", "sort", "head", **stubs, just="", cargo="", apt_get="exit 1")
        for line, servers in (("test", {"postgresql"}), ("test stampede", {"postgresql"}), ("test-all", SERVERS)):
            packages = set(self.justw(line)[1].partition("--no-install-recommends")[2].split())
            self.assertEqual(packages & SERVERS, servers, line)

    def test_the_recipes_whose_tests_start_postgresql_install_it(self):
        stubs = {"id": "echo 1000", "rustc": "echo rustc 9.0.0", "dpkg_query": "exit 1"}
        self.system("Linux", "sed", "cut", "sort", "head", **stubs, just="", cargo="", apt_get="exit 1")
        for line in ("lint", "infra-check"):
            self.assertIn("postgresql", self.justw(line)[1].partition("--no-install-recommends")[2].split(), line)

    def test_just_is_not_compiled_where_apt_can_provide_pip(self):
        self.system("Linux", id="echo 1000", dpkg_query="exit 1", apt_get="exit 1", sudo="exit 1")
        self.assertIn("with sudo apt-get: python3-venv", self.justw("dev")[1])

    def test_every_installed_server_is_disabled(self):
        disabled = re.search(r"^ *(.*)\) systemctl disable", (ROOT / "justw").read_text(), re.M)[1].split(" | ")
        # PostgreSQL's package is told to create no cluster.
        self.assertLessEqual(SERVERS - {"postgresql"}, set(disabled))
