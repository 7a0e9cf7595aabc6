"""What a task may use of the machine, and what it has used: a control group, in either version, where we may make one."""

import contextlib
import os
import pathlib

from . import where

GROUPS = pathlib.Path("/sys/fs/cgroup")
PERIOD_US = 100_000


def sweep():
    """Removes the groups of a local ECS that has ended."""
    for folder in [*GROUPS.glob(f"{where.mark()}*"), *GROUPS.glob(f"*/{where.mark()}*")]:
        try:
            folder.rmdir()
        except OSError:
            pass  # gone by its other name


class Limits:
    """The group of one task. Without the right to make groups nothing is limited, and nothing counted."""

    def __init__(self, name, units=None, mebibytes=None, weight=None):
        """`units` are 1024ths of a core. On a busy machine, the group gets as much CPU as `weight` others."""
        self.folders = []
        is_second = (GROUPS / "cgroup.controllers").exists()
        try:
            if is_second:
                (GROUPS / "cgroup.subtree_control").write_text("+cpu +memory")
            for controller in [""] if is_second else ["cpu", "cpuacct", "memory"]:
                folder = GROUPS / controller / f"{where.mark()}{name}"
                # Two controllers may share one folder.
                folder.mkdir(exist_ok=True)
                self.folders.append(folder)
            self.cap(units)
            limit = mebibytes and mebibytes << 20
            if is_second:
                self.write("memory.max", limit)
                self.write("cpu.weight", weight and 100 * weight)
            else:
                self.write("memory.limit_in_bytes", limit)
                self.write("cpu.shares", weight and 1024 * weight)
        except OSError:
            self.close()

    def cap(self, units):
        """Limits the CPU to `units` 1024ths of a core."""
        quota = units and self.folders and units * PERIOD_US // 1024
        if (GROUPS / "cgroup.controllers").exists():
            self.write("cpu.max", quota and f"{quota} {PERIOD_US}")
        else:
            self.write("cpu.cfs_quota_us", quota)

    def schedule(self, cpus, workers_nice):
        """Runs all threads on these CPUs, and gcache's workers with this nice value."""
        for thread in map(int, (self.read("cgroup.threads", "tasks") or "").split()):
            with contextlib.suppress(ProcessLookupError, FileNotFoundError):
                os.sched_setaffinity(thread, cpus)
                if pathlib.Path(f"/proc/{thread}/comm").read_text().startswith("core-"):
                    os.setpriority(os.PRIO_PROCESS, thread, workers_nice)

    def write(self, file, value):
        if value:
            next(folder / file for folder in self.folders if (folder / file).exists()).write_text(str(value))

    def read(self, *files):
        found = [folder / file for folder in self.folders for file in files if (folder / file).exists()]
        return found[0].read_text() if found else None

    def join(self):
        """What stands before a command that shall be in the group."""
        joins = "".join(f"echo $$ >{folder}/cgroup.procs; " for folder in self.folders)
        return ["sh", "-c", f'{joins}exec "$@"', "sh"]

    def seconds(self):
        """Processor time so far; none if nobody counts."""
        first = self.read("cpuacct.usage")
        if first:
            return int(first) / 1e9
        second = self.read("cpu.stat")
        return int(second.split()[1]) / 1e6 if second else None

    def bytes(self):
        """Memory in use, without files that could be dropped."""
        used = self.read("memory.usage_in_bytes", "memory.current")
        stat = dict(line.split() for line in (self.read("memory.stat") or "").splitlines())
        return int(used) - int(stat.get("total_inactive_file", stat.get("inactive_file", 0))) if used else None

    def close(self):
        for folder in self.folders:
            try:
                folder.rmdir()
            except OSError:
                pass  # somebody is still in it, and takes it along
        self.folders = []
