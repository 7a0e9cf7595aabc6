"""The process of the local ECS: `server.py FOLDER OPTIONS`, in namespaces of its own, which end with it."""

import json
import pathlib
import signal
import socket
import socketserver
import sys
import threading
import time
import traceback

from . import account, agent, certificates, names, network
from .balancer import Balancer
from .commands import Commands
from .database import DOMAIN, Databases
from .nlb import Nlb
from .refused import Refused
from .region import Delays, Region
from .scaling import Scaling
from .series import Metrics

# Where tasks find the rest of AWS.
ENDPOINT_PORT = 4566

# After something has gone wrong in the background, in seconds.
AGAIN_AFTER = 0.5


def certify(folder):
    """An authority whose certificates tasks trust as they trust RDS's, one for the databases and one for the ALB."""
    certificates.authority(folder, "ca")
    certificates.server(folder, "server", "ca", f"DNS:*.{DOMAIN}")
    certificates.bundle(folder, "alb", "ca", "DNS:localhost,IP:127.0.0.1")


class Control(socketserver.StreamRequestHandler):
    """Takes one command of `just ecs-local` and answers how it went."""

    commands = None

    def handle(self):
        line = self.rfile.readline()
        if not line:
            return  # somebody wanted to know whether it is up
        name, *arguments = json.loads(line)
        try:
            answer = {"said": self.commands.run(name, arguments), "code": 0}
        except Refused as refused:
            answer = {"said": str(refused), "code": 2}
        except Exception as error:
            answer = {"said": f"{type(error).__name__}: {error}", "code": 1}
        self.wfile.write(json.dumps(answer).encode())


def in_background(work, *arguments):
    """Has it done for ever: an error, such as that of a database that is down at the moment, is logged, and it goes on."""

    def go_on():
        while True:
            try:
                return work(*arguments)
            except Exception:
                traceback.print_exc()
                time.sleep(AGAIN_AFTER)

    threading.Thread(target=go_on, daemon=True).start()


def sum_up(region):
    """Ends one minute after the other, and lets scaling look at it."""
    while True:
        time.sleep(region.delays.minute)
        region.metrics.sum_up()
        region.scaling.look()


def main():
    folder, options = pathlib.Path(sys.argv[1]), json.loads(sys.argv[2])
    # They were opened outside, where people are.
    sockets = {name: socket.socket(fileno=number) for name, number in options["sockets"].items()}
    network.prepare()
    certify(folder)
    (folder / "resolv.conf").write_text(f"nameserver {network.RESOLVER}\noptions timeout:1 attempts:2\n")
    region = Region(folder, Delays(**options["delays"]), drains_first=True)
    region.metrics = Metrics(region)
    region.scaling = Scaling(region, region.metrics)
    region.databases = Databases(region)
    region.balancer = Balancer(folder, sockets, region.delays)
    region.nlb = Nlb(region)
    account.Stacks(region)
    region.connect(f"http://{network.AGENT}:{ENDPOINT_PORT}")
    for work in (region.run, region.metrics.hear):
        in_background(work)
    in_background(sum_up, region)
    in_background(names.serve, region.look_up)
    in_background(agent.serve, region)
    Control.commands = Commands(region)
    in_background(socketserver.ThreadingUnixStreamServer(str(folder / "control.sock"), Control).serve_forever)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    account.serve(region, [f"fd://{sockets['aws'].fileno()}", f"{network.AGENT}:{ENDPOINT_PORT}"])


main()
