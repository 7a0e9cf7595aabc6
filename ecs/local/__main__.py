"""`just ecs-local`: brings a local ECS up and down, and breaks things in it."""

import argparse
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time

from tool import aws

from . import limits, where
from .ask import ask

# By what they are for. Another one is taken if one is in use.
PORTS = {"aws": 4566, "alb": 8443, "postgres": 15432, "prometheus": 9090}

# What ECS takes on AWS, in seconds, as far as is known without an account.
LIKE_ECS = {"start": 30, "notice": 5}

PROGRAMS = {"bwrap": "bubblewrap", "haproxy": "haproxy", "nsenter": "util-linux", "ip": "iproute2", "openssl": "openssl", "prometheus": "prometheus", "psql": "postgresql"}

# Whoever has just been killed may still write, for so many seconds.
CLEARED_IN = 10

# Between two looks at what processes have written, in seconds.
LOG_EVERY = 0.5

HINT = "  just deploy local --groups config/compose/groups.toml\n  just ecs-local status"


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
    raise OSError("no port is free on 127.0.0.1")


def clear(folder):
    """Deletes all files, those of processes that end at the moment too."""
    end = time.monotonic() + CLEARED_IN
    while folder.exists():
        shutil.rmtree(folder, ignore_errors=time.monotonic() < end)
        time.sleep(0.05)


def up(args):
    """Starts it in the background."""
    if os.getuid():
        print("it needs root, for PostgreSQL's user, networks and limits: try 'sudo'", file=sys.stderr)
        return 2
    missing = [f"{program}: install {package}" for program, package in PROGRAMS.items() if not shutil.which(program)]
    if missing:
        print("this is missing:\n  " + "\n  ".join(missing), file=sys.stderr)
        return 2
    folder = where.folder()
    if where.ports():
        print(f"it is up already, in {folder}", file=sys.stderr)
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
    own = {**os.environ, "AWS_ACCESS_KEY_ID": "local", "AWS_SECRET_ACCESS_KEY": "local"}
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
    told = f"clients at https://localhost:{ports['alb']}, AWS at http://127.0.0.1:{ports['aws']}, Prometheus and PostgreSQL at ports {ports['prometheus']} and {ports['postgres']}"
    print(f"a local ECS is up: {told}; its files are in {folder}\n{HINT}")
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
        print("it is not up", file=sys.stderr)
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
    """Runs a program inside the VPC, where tasks can be reached. Files and processes are those of outside."""
    found = where.ports()
    if not found:
        print("it is not up: 'just ecs-local up' starts it", file=sys.stderr)
        return 2
    # The first one is the shell, whose network is the middle.
    (first,) = open(f"/proc/{found['pid']}/task/{found['pid']}/children").read().split()[:1]
    os.execvp("nsenter", ["nsenter", f"--net=/proc/{first}/ns/net", "--", *args.command])


def token(_args):
    """Prints the token that clients of the local deployment send."""

    def show():
        aws.use_local()
        found = aws.find("secretsmanager", "get-secret-value", "--secret-id", "gcache/local/token")
        if not found:
            raise aws.Lacking("nothing is deployed yet: run 'just deploy local'")
        print(found["SecretString"])

    aws.end(show)


def scale(args):
    """More or fewer nodes, or larger ones: as `just scale local`."""
    return subprocess.run([sys.executable, "-m", "tool", "scale", "local", *args.change], cwd=where.HERE.parent, check=False).returncode


def main():
    parser = argparse.ArgumentParser(prog="just ecs-local", description=__doc__.partition(": ")[2])
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    made = commands.add_parser("up", help="start it: 'just deploy local' then brings the stacks")
    made.add_argument("--like-ecs", action="store_true", help="start tasks and notice their end as late as ECS does")
    made.add_argument("--minute", type=float, default=60, metavar="SECONDS", help="how long a minute is for health checks and scaling, so that they take less [60]")
    made.add_argument("--core", type=float, default=1, metavar="SHARE", help="what a core of a task is worth of one here [1]")
    made.set_defaults(run=up)
    commands.add_parser("down", help="end it, and all that it has started").set_defaults(run=down)
    commands.add_parser("logs", help="print what all processes write").set_defaults(run=logs)
    commands.add_parser("token", help="print the client token").set_defaults(run=token)
    commands.add_parser("ca", help="print the path of the load balancer's CA certificate").set_defaults(run=lambda _: print(where.folder() / "ca.pem"))
    made = commands.add_parser("run", help="run a program inside the VPC")
    made.add_argument("command", nargs=argparse.REMAINDER, help="such as curl http://10.20.48.11:2112/metrics")
    made.set_defaults(run=run)
    made = commands.add_parser("scale", help="more or fewer nodes, or larger ones")
    made.add_argument("change", nargs="+", help="nodes=6, cpu=1024, memory=2048")
    made.set_defaults(run=scale)
    for name, about, *places in (
        ("status", "what runs, and where"),
        ("changes", "how many tasks services were to have, and by which policy"),
        ("kill-task", "SIGKILL to a task", ("what", "the beginning of its id, or a service", "nodes")),
        ("stop-task", "SIGTERM to a task, before the balancer knows", ("what", "the beginning of its id, or a service", "nodes")),
        ("spot", "take tasks of Spot away", ("count", "how many at once", "1")),
        ("interrupt", "take a task away as Spot does", ("what", "the beginning of its id, or a service")),
        ("freeze", "SIGSTOP to a task", ("what", "the beginning of its id, or a service")),
        ("thaw", "SIGCONT to it", ("what", "the beginning of its id")),
        ("want", "have a service run so many tasks", ("service", "its name"), ("count", "how many")),
        ("roll", "have a service replace its tasks", ("service", "its name")),
        ("zone-down", "end all in a zone", ("zone", "a, b or c")),
        ("zone-up", "let a zone be used again", ("zone", "a, b or c")),
        ("cut", "drop what one zone sends to another", ("one", "a, b or c"), ("other", "a, b or c")),
        ("heal", "undo all cuts"),
        ("lose-files", "end all nodes, and delete what is on EFS"),
        ("due", "start the tasks that EventBridge starts by the clock; their ids"),
        ("failover-db", "end the database's primary; its standby takes over", ("outage", "seconds until then", "5")),
        ("stop-order", "what a service's tasks get first", ("order", "drain-first or sigterm-first")),
        ("get", "ask a URL from inside the VPC", ("url", "such as http://10.20.48.11:2112/metrics")),
        ("image", "make an image of an executable, for 'just deploy local Image=...'", ("executable", "its path")),
    ):
        made = commands.add_parser(name, help=about)
        for place, what, *default in places:
            made.add_argument(place, help=what, **({"nargs": "?", "default": default[0]} if default else {}))
        made.set_defaults(run=lambda args, name=name, places=places: ask(name, *(getattr(args, place[0]) for place in places)))
        if name == "image":
            # The local ECS works in another folder.
            made.set_defaults(run=lambda args: ask("image", os.path.abspath(args.executable)))
    args = parser.parse_args()
    sys.exit(args.run(args))


main()
