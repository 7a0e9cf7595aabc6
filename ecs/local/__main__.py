"""`./justw ecs-local`: Run a local emulation of ECS and inject faults into it."""

import argparse
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.parse

from . import limits, where
from .ask import NotUp, ask, call

# By what they are for. Another one is taken if one is in use.
PORTS = {"aws": 4566, "alb": 8443, "postgres": 15432, "prometheus": 9090}

# What ECS takes on AWS, in seconds, as far as is known without an account.
LIKE_ECS = {"start": 30, "notice": 5}

PROGRAMS = {"bwrap": "bubblewrap", "haproxy": "haproxy", "nsenter": "util-linux", "ip": "iproute2", "openssl": "openssl", "prometheus": "prometheus", "psql": "postgresql", "pgbench": "postgresql"}

# Whoever has just been killed may still write, for so many seconds.
CLEARED_IN = 10

# Between two looks at what processes have written, in seconds.
LOG_EVERY = 0.5

HINT = "next steps:\n  ./justw deploy local --groups config/compose/groups.toml\n  ./justw ecs-local status"


def listen(port):
    """A socket at a port of 127.0.0.1, or at another if that is taken."""
    for each in (port, 0):
        opened = socket.socket()
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            opened.bind(("127.0.0.1", each))
        except OSError:
            opened.close()
            continue
        opened.listen(1024)
        return opened
    raise OSError("no free port on 127.0.0.1")


def clear(folder):
    """Deletes all files, those of processes that end at the moment too."""
    end = time.monotonic() + CLEARED_IN
    while folder.exists():
        shutil.rmtree(folder, ignore_errors=time.monotonic() < end)
        time.sleep(0.05)


def up(args):
    """Starts it in the background."""
    if os.getuid():
        print("the local ECS requires root for network namespaces, cgroups and the PostgreSQL user; use sudo", file=sys.stderr)
        return 2
    missing = [f"{program}: install {package}" for program, package in PROGRAMS.items() if not shutil.which(program)]
    if missing:
        print("missing prerequisites:\n  " + "\n  ".join(missing), file=sys.stderr)
        return 2
    folder = where.folder()
    if where.ports():
        print(f"the local ECS is already running in {folder}", file=sys.stderr)
        return 2
    clear(folder)
    folder.mkdir(mode=0o711)
    # Whatever it starts finds the same one.
    os.environ["GCACHE_ECS_LOCAL"] = str(folder)
    sockets = {name: listen(port) for name, port in PORTS.items()}
    delays = {**(LIKE_ECS if args.like_ecs else {}), "minute": args.minute, "core": args.core}
    options = {"sockets": {name: each.fileno() for name, each in sockets.items()}, "delays": delays}
    # Namespaces of network and processes: at its end nothing is left, however it ends. The shell takes in orphans.
    inside = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", '"$@" & wait $!', "sh"]
    command = [*inside, sys.executable, "-m", "local.server", str(folder), json.dumps(options)]
    # The emulator checks signatures of URLs by the only key that there is.
    own = {**os.environ, "AWS_ACCESS_KEY_ID": "local", "AWS_SECRET_ACCESS_KEY": "local", "AWS_EC2_METADATA_DISABLED": "true"}
    with open(folder / "server.log", "wb") as log:
        server = subprocess.Popen(
            command, cwd=where.HERE.parent, env=own, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            pass_fds=[each.fileno() for each in sockets.values()], start_new_session=True,
        )  # fmt: skip
    ports = {name: each.getsockname()[1] for name, each in sockets.items()}
    (folder / "ports.json").write_text(json.dumps({**ports, "pid": server.pid}))
    if not appears(folder / "control.sock", server, folder / "server.log"):
        return 1
    # Outside, where its callers' addresses are.
    with open(folder / "aws.log", "wb") as log:
        command = [sys.executable, "-m", "local.aws_server", str(folder)]
        helper = subprocess.Popen(command, cwd=where.HERE.parent, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
    if not appears(folder / "aws.sock", helper, folder / "aws.log"):
        server.kill()
        return 1
    told = f"load balancer https://localhost:{ports['alb']}, AWS API http://127.0.0.1:{ports['aws']}, Prometheus port {ports['prometheus']}, PostgreSQL port {ports['postgres']}"
    print(f"local ECS started: {told}; files in {folder}\n{HINT}")
    return 0


def appears(socket_file, process, log):
    """Waits until a process listens; false if it has ended, and why."""
    while not socket_file.exists():
        if process.poll() is not None:
            print(log.read_text()[-2000:], file=sys.stderr)
            return False
        time.sleep(0.05)
    return True


def down(_args):
    """Ends it and all that it has started, and clears up after one that has ended by itself."""
    folder, process = where.folder(), where.process()
    if not folder.exists():
        print("the local ECS is not running", file=sys.stderr)
        return 2
    if process:
        os.kill(process, signal.SIGKILL)
        while os.path.exists(f"/proc/{process}/exe"):
            time.sleep(0.02)
    clear(folder)
    limits.sweep()
    return 0


def logs(_args):
    """Prints what all processes write, from now on."""
    read, is_first = {}, True
    while where.ports():
        for file in sorted((where.folder() / "logs").glob("*.log")):
            size = file.stat().st_size
            begin = read.setdefault(file, size if is_first else 0)
            with open(file, "rb") as log:
                log.seek(begin)
                lines = log.read(size - begin).decode(errors="replace").splitlines()
            read[file] = size
            for line in lines:
                print(f"{file.stem[:24]:<24}  {line}", flush=True)
        is_first = False
        time.sleep(LOG_EVERY)
    return 0


def run(args):
    """Runs a program inside the VPC, where tasks can be reached and its names resolve. Files and processes are those of outside."""
    found = where.ports()
    if not found:
        print("the local ECS is not running; start it with './justw ecs-local up'", file=sys.stderr)
        return 2
    # The first one is the shell, whose network is the middle.
    (first,) = open(f"/proc/{found['pid']}/task/{found['pid']}/children").read().split()[:1]
    resolver = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', where.folder() / "resolv.conf"]
    os.execvp("nsenter", ["nsenter", f"--net=/proc/{first}/ns/net", "--", *resolver, *args.command])


def psql(args):
    """Runs psql as the owner of the pgbench database."""
    try:
        code, said = call("owner-url")
    except NotUp as error:
        code, said = 2, str(error)
    if code:
        print(said, file=sys.stderr)
        return code
    password = urllib.parse.urlsplit(said).password
    os.environ["PGPASSWORD"] = password
    args.command = ["psql", "--no-psqlrc", "--set", "ON_ERROR_STOP=1", "--dbname", said.replace(f":{password}@", "@"), *args.more]
    return run(args)


def scale(args):
    """More or fewer nodes, or larger ones: as `just scale local`."""
    return subprocess.run([sys.executable, "-m", "local.launch", "scale", "local", *args.change], cwd=where.HERE.parent, check=False).returncode


def main():
    parser = argparse.ArgumentParser(prog="./justw ecs-local", description=__doc__.partition(": ")[2])
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    made = commands.add_parser("up", help="start the local ECS; deploy to it with './justw deploy local'")
    made.add_argument("--like-ecs", action="store_true", help="add the estimated ECS delays: 30 s to start a task, 5 s to detect its exit")
    made.add_argument("--minute", type=float, default=60, metavar="SECONDS", help="length of an emulated minute, to speed up health checks and autoscaling (default: 60)")
    made.add_argument("--core", type=float, default=1, metavar="SHARE", help="host cores per task vCPU (default: 1)")
    made.set_defaults(run=up)
    commands.add_parser("down", help="stop the local ECS and delete its data").set_defaults(run=down)
    commands.add_parser("logs", help="follow the logs of all tasks").set_defaults(run=logs)
    commands.add_parser("psql", add_help=False, help="run psql with the given options as the owner of the pgbench database").set_defaults(run=psql)
    commands.add_parser("ca", help="print the path of the load balancer's CA certificate").set_defaults(run=lambda _: print(where.folder() / "ca.pem"))
    made = commands.add_parser("run", help="run a program inside the VPC")
    made.add_argument("command", nargs=argparse.REMAINDER, help="for example: curl http://10.20.48.11:2112/metrics")
    made.set_defaults(run=run)
    made = commands.add_parser("scale", help="change the number or size of nodes")
    made.add_argument("change", nargs="+", help="nodes=COUNT (3 to 12), cpu=UNITS or memory=MIB, for example: cpu=1024 memory=2048")
    made.set_defaults(run=scale)
    for name, about, *places in (
        ("status", "show services, tasks and databases"),
        ("token", "print the client token"),
        ("existing", "create a VPC, a pgbench database and a reader's secret, for './justw deploy local-existing'"),
        ("reader-password", "print the password in that secret"),
        ("variables", "print the shell variables with which the AWS guide caches an application of that database"),
        ("changes", "show the autoscaling history"),
        ("kill-task", "send SIGKILL to a task", ("what", "task ID prefix or service name (default: nodes)", "nodes")),
        ("stop-task", "send SIGTERM to a task without draining it from the load balancer", ("what", "task ID prefix or service name (default: nodes)", "nodes")),
        ("spot", "interrupt Spot tasks", ("count", "number of tasks (default: 1)", "1")),
        ("interrupt", "simulate a Spot interruption of any task", ("what", "task ID prefix or service name")),
        ("freeze", "pause a task with SIGSTOP", ("what", "task ID prefix or service name")),
        ("thaw", "resume a task with SIGCONT", ("what", "task ID prefix")),
        ("want", "set the desired task count of a service", ("service", "service name"), ("count", "number of tasks")),
        ("roll", "replace all tasks of a service", ("service", "service name")),
        ("zone-down", "kill all tasks and databases in a zone", ("zone", "a, b or c")),
        ("zone-up", "restore a zone", ("zone", "a, b or c")),
        ("cut", "drop traffic from one zone to another (one direction)", ("one", "source zone: a, b or c"), ("other", "destination zone: a, b or c")),
        ("isolate", "silently drop all traffic to and from a zone, including the load balancer's", ("zone", "a, b or c")),
        ("heal", "remove all network partitions"),
        ("lose-files", "kill all nodes and delete the contents of EFS"),
        ("due", "run the scheduled EventBridge tasks now and print their IDs"),
        ("failover-db", "kill the database primary and promote its standby", ("outage", "seconds before the promotion (default: 5)", "5")),
        ("begin-failover", "promote the database standby in the background; combine it with a fault in the primary's zone", ("outage", "seconds before the promotion (default: 60)", "60")),
        ("is-failing-over", "print yes while begin-failover is in progress, otherwise no"),
        ("primary-zone", "print the zone of the database primary"),
        ("zonal-balancers", "start a load balancer node in each zone, which shares the zone's faults, and print their URLs"),
        ("stop-order", "choose whether stopping tasks are drained before or after SIGTERM", ("order", "drain-first or sigterm-first")),
        ("get", "fetch a URL from inside the VPC", ("url", "for example: http://10.20.48.11:2112/metrics")),
        ("image", "create an image from an executable, for './justw deploy local Image=...'", ("executable", "path of the executable")),
    ):
        made = commands.add_parser(name, help=about)
        for place, what, *default in places:
            made.add_argument(place, help=what, **({"nargs": "?", "default": default[0]} if default else {}))
        made.set_defaults(run=lambda args, name=name, places=places: ask(name, *(getattr(args, place[0]) for place in places)))
        if name == "image":
            # The local ECS works in another folder.
            made.set_defaults(run=lambda args: ask("image", os.path.abspath(args.executable)))
    args, more = parser.parse_known_args()
    if more and args.run is not psql:
        parser.error(f"unrecognized arguments: {' '.join(more)}")
    args.more = more
    sys.exit(args.run(args))


main()
