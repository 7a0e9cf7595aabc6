"""Child processes and bounded waits."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[1]
HOST = "127.0.0.1"
# A node may take node.leave_timeout plus process.shutdown_grace to stop.
TIMEOUT_SECONDS = 120
LOG_TAIL_LINES = 15

T = TypeVar("T")


class Failure(Exception):
    """An expectation was not met, or its setup failed."""


def environment() -> dict[str, str]:
    """The caller's environment without the settings that could point a child at another cluster or database."""
    return {name: value for name, value in os.environ.items() if not re.match("GCACHE(?!_TEST_)|PG|ECS_", name)}


def run(*command: str | Path, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
    """Runs a command to completion. With `check`, a nonzero status raises a ChildProcessError with its output."""
    options = {"env": environment(), "timeout": TIMEOUT_SECONDS, **options}
    try:
        done = subprocess.run(command, capture_output=True, text=True, **options)
    except subprocess.TimeoutExpired as error:
        raise Failure(error) from None
    if check and done.returncode:
        raise ChildProcessError(f"{command} exited with status {done.returncode}:\n{done.stdout[-20000:]}{done.stderr}")
    return done


def until(
    goal: str,
    condition: Callable[[], T | None],
    timeout_seconds: float = 60,
    pause: Callable[[], None] = lambda: time.sleep(0.1),
) -> T:
    """Polls `condition`, and returns its first true value. An OSError, such as a failed `run`, counts as false."""
    deadline = time.monotonic() + timeout_seconds
    while True:
        try:
            if found := condition():
                return found
            cause = ""
        except OSError as error:
            cause = f": {error}"
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {timeout_seconds:.0f} s waiting until {goal}{cause}")
        pause()


class Supervisor(contextlib.ExitStack):
    """Runs processes in `directory`, by default a temporary one, and ends them in reverse order when it is closed.

    An exception that closes it prints the end of each log. Its waits fail once a server exits or `cancelled` is set.
    """

    def __init__(self, directory: Path | None = None, cancelled: threading.Event | None = None) -> None:
        super().__init__()
        if threading.current_thread() is threading.main_thread():
            self.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.default_int_handler))
        self.directory = directory or Path(self.enter_context(tempfile.TemporaryDirectory(prefix="gcache-test-")))
        # PostgreSQL runs as another user if the caller is root.
        self.directory.chmod(0o711)
        # A killed process cannot remove its temporary files.
        self.env = environment() | {"TMPDIR": str(self.directory)}
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self._cancelled = cancelled or threading.Event()
        self._logs: dict[str, Path] = {}
        self.push(self._print_logs)

    def run(self, *command: str | Path, **options: Any) -> subprocess.CompletedProcess[str]:
        return run(*command, cwd=self.directory, env=self.env, **options)

    def spawn(self, *command: str | Path, env: dict[str, str] | None = None, **options: Any) -> subprocess.Popen[Any]:
        """Starts a process that may exit at any time. `env` adds variables, and `options` are those of Popen."""
        process = subprocess.Popen(command, cwd=self.directory, env=self.env | (env or {}), **options)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def start(self, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        """Starts a server, which must run until it is stopped. Its stdin stays open, and it appends to `log(name)`."""
        with self.log(name).open("ab") as log:
            self.servers[name] = self.spawn(*command, stdin=subprocess.PIPE, stdout=log, stderr=log)
        return self.servers[name]

    def stop(self, *names: str, how: signal.Signals = signal.SIGTERM) -> None:
        """Signals the servers together, and waits for them to exit."""
        for name in names:
            self.servers[name].send_signal(how)
        for name in names:
            try:
                self.servers.pop(name).communicate(timeout=TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                raise Failure(f"{name} did not exit within {TIMEOUT_SECONDS} s of {how.name}") from None

    def kill(self, *names: str) -> None:
        self.stop(*names, how=signal.SIGKILL)

    def sleep(self, seconds: float) -> None:
        if self._cancelled.wait(max(seconds, 0)):
            raise Failure("interrupted")
        for name, process in self.servers.items():
            if process.poll() is not None:
                raise Failure(f"{name} exited with status {process.returncode}:\n{self._tail(name)}")

    def until(self, goal: str, condition: Callable[[], T | None]) -> T:
        return until(goal, condition, TIMEOUT_SECONDS, lambda: self.sleep(0.1))

    def log(self, name: str) -> Path:
        return self._logs.setdefault(name, self.directory / f"{name}.log")

    def wait_for_log(self, name: str, pattern: str) -> re.Match[str]:
        return self.until(f"{name} logs {pattern}", lambda: re.search(pattern, self._read(name), re.S))

    def _read(self, name: str) -> str:
        return self.log(name).read_text(errors="replace")

    def _tail(self, name: str) -> str:
        return "\n".join(self._read(name).splitlines()[-LOG_TAIL_LINES:])

    def _print_logs(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Exception) and not self._cancelled.is_set():
            sys.stderr.write("".join(f"--- {log} ---\n{self._tail(name)}\n" for name, log in self._logs.items()))
