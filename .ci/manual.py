"""Runs the manual's shell blocks as written: `just manual [PAGE ...]`. docs/internals/testing.md lists the directives.

Each page gets a copy of the checkout, an empty environment, and its own network, mount and PID namespaces. So it can
use the default ports and paths, and no process or file outlives it. This needs root.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import hosts

ROOT = Path(__file__).resolve().parent.parent

# Every page with a directive is run. These must have one.
REQUIRED = {
    "README.md",
    *(f"docs/{page}.md" for page in ("quickstart", "one-machine", "production", "security", "aws", "hooks")),
    "docs/proxy.md",
    "docs/internals/cluster.md",
    "docs/internals/local-ecs.md",
}

# For one block, which may include a cold build.
TIMEOUT = 1200

# Most pages spend their time waiting.
CONCURRENT_PAGES = 3

# These locate the toolchain and its artifacts. No other variable is passed on.
INHERITED = ("HOME", "PATH", "RUSTUP_HOME", "CARGO_HOME", "CARGO_INCREMENTAL", "GCACHE_COMMIT")

# Compiling the library again would add minutes to the pages that build an image.
SETTINGS = {"GCACHE_BUILD_PROFILE": "release", "CI_TESTED_GCACHE": "1"}

# The reader's password file. The guides for other hosts add their own line for gcache's role.
PASSWORDS = """*:*:*:postgres:PASSWORD
*:*:*:owner:PASSWORD
localhost:*:*:gcache:SECRET
127.0.0.1:*:*:gcache:SECRET
"""

BASH = ["bash", "--noprofile", "--norc", "-e", "-o", "pipefail"]
TOKEN = re.compile(r"^ *<!-- test: (\S+) ?([^\n]*?) ?-->$|^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)


class Failure(Exception):
    """The manual does not work as written."""


@dataclass
class Step:
    """A code block, or a `stop`, `database` or `hosts` directive."""

    line: int = 0
    action: str = "run"
    argument: str = ""
    code: str = ""
    expected: list[str] = field(default_factory=list)


def parse(text: str) -> Iterator[Step]:
    """The steps of a page. Raises Failure for a directive that is unknown, incomplete or not before a block."""
    step = Step()
    for match in TOKEN.finditer(text):
        directive, argument, language, code = match.groups()
        line = text.count("\n", 0, match.start()) + 1
        if directive in ("stop", "database"):
            yield Step(line, directive)
        elif directive == "hosts" and argument:
            yield Step(line, "hosts", argument)
        elif directive == "expect" and argument:
            step.expected.append(argument)
        elif directive in ("serve", "skip", "file") and argument:
            step.action, step.argument = directive, argument
        elif directive:
            raise Failure(f"line {line}: unknown or incomplete directive {directive!r}")
        elif language in ("sh", "bash", "shell") or step.action == "file":
            step.line, step.code = line, code
            yield step
            step = Step()
        elif step != Step():
            raise Failure(f"line {line}: a directive precedes a block that is not shell")
    if step != Step():
        raise Failure("a directive has no block")


class Session:
    """A user's terminals: one shell for all ordinary blocks, and one for each `serve` block."""

    def __init__(self, folder: Path, scratch: Path) -> None:
        self.folder, self.scratch = folder, scratch
        self.env = {name: os.environ[name] for name in INHERITED if name in os.environ}
        passwords = scratch / "pgpass"
        passwords.touch(0o600)
        passwords.write_text(PASSWORDS)
        self.env |= SETTINGS | {"TMPDIR": str(scratch), "PGPASSFILE": str(passwords)}
        self.shell = subprocess.Popen(BASH, cwd=folder, env=self.env, stdin=subprocess.PIPE, bufsize=0)
        self.servers: list[subprocess.Popen[bytes]] = []

    def perform(self, step: Step) -> None:
        """Carries out one step, or raises Failure with its output."""
        if step.action == "file":
            (self.folder / step.argument).write_text(step.code)
        elif step.action == "stop":
            self.stop_servers()
        elif step.action == "database":
            self.perform(Step(step.line, code=hosts.start_database("127.0.0.1", self.env)))
        elif step.action == "hosts":
            setup = hosts.provide(step.argument.split(), self.scratch, self.env)
            self.perform(Step(step.line, code=setup))
        elif step.action != "skip":
            log = self.scratch / f"{step.line}.log"
            log.touch()
            try:
                self.execute(step, log)
            except Failure as failure:
                output = log.read_text(errors="replace")[-8000:]
                raise Failure(f"line {step.line}: {failure}\n{step.code}--- output ---\n{output}") from None

    def execute(self, step: Step, log: Path) -> None:
        script, done = log.with_suffix(".sh"), log.with_suffix(".done")
        script.write_text(step.code)
        command = f"source {shlex.quote(str(script))} </dev/null >>{shlex.quote(str(log))} 2>&1\n"
        if step.action == "serve":
            # A background job of a script inherits an ignored SIGINT; a terminal does not.
            terminal = ["env", "--default-signal=INT", *BASH, "-c", command]
            server = subprocess.Popen(terminal, cwd=self.folder, env=self.env, start_new_session=True)
            self.servers.append(server)
            wait(server, lambda: step.argument in log.read_text(errors="replace"))
        else:
            assert self.shell.stdin
            self.shell.stdin.write(f"{command}touch {shlex.quote(str(done))}\n".encode())
            wait(self.shell, done.exists)
        for pattern in step.expected:
            if not re.search(pattern, log.read_text(errors="replace"), re.M):
                raise Failure(f"the output does not match {pattern!r}")

    def stop_servers(self) -> None:
        """Presses Ctrl-C in each `serve` terminal. Each must still be running, and exit with 0."""
        while self.servers:
            server = self.servers.pop()
            if server.poll() is not None:
                raise Failure(f"a server exited early, with {server.returncode}")
            os.killpg(server.pid, signal.SIGINT)
            if server.wait(60) != 0:
                raise Failure(f"a server exited with {server.returncode} after Ctrl-C")


def wait(process: subprocess.Popen[bytes], is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not is_done():
        if process.poll() is not None:
            raise Failure(f"exit code {process.returncode}")
        if time.monotonic() > deadline:
            raise Failure(f"no result after {TIMEOUT} s")
        time.sleep(0.05)


def run_page(page: str, folder: Path, scratch: Path) -> None:
    """Runs the steps of `page` in `folder`."""
    steps = list(parse((folder / page).read_text()))
    if not any(step.action == "run" and step.expected for step in steps):
        raise Failure("no block has an expect directive")
    session = Session(folder, scratch)
    try:
        for step in steps:
            began = time.monotonic()
            session.perform(step)
            note = step.argument if step.action == "skip" else f"{time.monotonic() - began:.0f} s"
            print(f"{page}:{step.line}: {step.action} ({note})", flush=True)
        session.stop_servers()
    finally:
        with session.shell:
            session.shell.kill()


def files() -> list[str]:
    listed = subprocess.check_output(["git", "ls-files", "-zco", "--exclude-standard"], cwd=ROOT, text=True)
    return [name for name in listed.split("\0") if (ROOT / name).is_file()]


def isolate(scratch: Path) -> None:
    """Mounts a clean copy over the checkout. With the same path and modification times, Cargo reuses its artifacts."""
    copy, artifacts = scratch / "checkout", scratch / "artifacts"
    for name in files():
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, copy / name)
    for folder in filter(Path.is_dir, copy.rglob("*")):
        shutil.copystat(ROOT / folder.relative_to(copy), folder)
    # The build embeds the commit, so a copy without the repository would be compiled again.
    subprocess.run(["cp", "-a", ROOT / ".git", copy], check=True)
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    target.mkdir(exist_ok=True)
    artifacts.mkdir()
    (copy / "target").symlink_to(artifacts)
    subprocess.run(["mount", "--bind", target, artifacts], check=True)
    subprocess.run(["mount", "--bind", copy, ROOT], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def run_isolated(page: str) -> bool:
    """Runs `page` in its own namespaces. Returns whether it works."""
    with tempfile.TemporaryDirectory(prefix="manual-") as folder:
        # PostgreSQL runs as another user.
        os.chmod(folder, 0o711)
        # The shell is PID 1 and reaps orphans.
        init = ["sh", "-c", '"$@" & wait $!', "sh", sys.executable, __file__, "--inside", page, folder]
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        return subprocess.run([*unshare, *init], check=False).returncode == 0


def generates_load(page: str) -> bool:
    """Whether the page runs the load generator, which saturates a debug executable."""
    try:
        return any("gcache loadgen" in step.code for step in parse((ROOT / page).read_text()))
    except Failure:
        # Running the page reports the error.
        return False


def select_pages(arguments: list[str]) -> list[str]:
    """The named pages, or else all. CI runs them in two stages, with --only-concurrent and --only-exclusive."""
    marked = {
        name for name in files() if name.endswith(".md") and re.search("^ *<!-- test:", (ROOT / name).read_text(), re.M)
    }
    pages = sorted(REQUIRED | marked)
    if arguments == ["--only-concurrent"]:
        return [page for page in pages if not generates_load(page)]
    if arguments == ["--only-exclusive"]:
        return [page for page in pages if generates_load(page)]
    return arguments or pages


def failing_pages(pages: list[str], run: Callable[[str], bool]) -> list[str]:
    """Runs the pages concurrently, and then each page that generates load alone. Returns those that fail."""
    exclusive = [page for page in pages if generates_load(page)]
    concurrent = [page for page in pages if page not in exclusive]
    with ThreadPoolExecutor(CONCURRENT_PAGES) as pool:
        failed = [page for page, works in zip(concurrent, pool.map(run, concurrent), strict=True) if not works]
    return failed + [page for page in exclusive if not run(page)]


def main(arguments: list[str]) -> None:
    if arguments[:1] == ["--inside"]:
        page, scratch = arguments[1], Path(arguments[2])
        isolate(scratch)
        # The guides assume an installed gcache. The README's reader has only the checkout.
        if page != "README.md":
            os.environ["PATH"] = f"{ROOT}/target/tested:{os.environ['PATH']}"
        try:
            run_page(page, ROOT, scratch)
        except Failure as failure:
            sys.exit(f"{page}: {failure}{hosts.logs(scratch)}")
        return
    if os.geteuid() != 0:
        sys.exit("manual: this needs root, for namespaces and the local ECS")
    pages = select_pages(arguments)
    if "README.md" in pages:
        subprocess.run(["./justw", "dev-binary"], cwd=ROOT, check=True)
    failed = failing_pages(pages, run_isolated)
    if failed:
        sys.exit(f"manual: these pages do not work as written: {', '.join(failed)}")


if __name__ == "__main__":
    main(sys.argv[1:])
