"""`container.py SPEC`: enters a container's file system, drops privileges and executes its command.

The kubelet substitute runs this as process 1 of new mount, UTS and PID namespaces.
"""

import ctypes
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

PR_SET_NO_NEW_PRIVS = 38


def mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", *arguments], check=True)


def main() -> None:
    spec = json.loads(Path(sys.argv[1]).read_text())
    root = Path(spec["image"])
    mount("--bind", root, root)
    for volume in spec["mounts"]:
        target = root / volume["target"].lstrip("/")
        if not target.exists():
            target.mkdir(parents=True, exist_ok=True)
        mount("--bind", "-o", "ro" if volume["read_only"] else "rw", volume["source"], target)
    (root / "proc").mkdir(exist_ok=True)
    (root / "dev").mkdir(exist_ok=True)
    mount("-t", "proc", "proc", root / "proc")
    mount("-t", "tmpfs", "-o", "mode=755", "none", root / "dev")
    for device in ("null", "urandom"):
        (root / "dev" / device).touch()
        mount("--bind", f"/dev/{device}", root / "dev" / device)
    if spec["read_only"]:
        mount("-o", "remount,bind,ro", root)
    socket.sethostname(spec["hostname"])
    if ctypes.CDLL(None).prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0:
        sys.exit("failed to set no_new_privs")
    os.chroot(root)
    os.chdir("/")
    os.setgroups(spec["groups"])
    os.setgid(spec["group"])
    # Leaving user 0 also drops all capabilities.
    os.setuid(spec["user"])
    os.execve(spec["command"][0], spec["command"], spec["environment"])


if __name__ == "__main__":
    main()
