"""The commands and health checks of the systemd unit, the Compose service and the sidecars."""

import json
import re

from testkit import HOST, ROOT, fetch, free_ports, until

from .site import NAME, scenario


def commands():
    """Yields each file's arguments of `gcache`, and its health checks: arguments too, or a path."""
    unit = (ROOT / "config/package/gcache-proxy.service").read_text()
    [command], [options] = re.findall(r"ExecStart=\S+ (.*)", unit), re.findall(r"OPTIONS=(.*)", unit)
    for group in "", " --pool", " --group app":
        yield command.replace("$OPTIONS", options + group).split(), []
    service = (ROOT / "config/compose/proxy.yaml").read_text()
    [check] = re.findall(r"test: \[CMD, /gcache, (.*)\]", service)
    yield re.findall(r"^ +- (proxy|--\S+)$", service, re.MULTILINE), [check.split(", ")]
    for name in "proxy-sidecar", "proxy-only-sidecar":
        patch = (ROOT / f"config/kubernetes/{name}.yaml").read_text()
        yield re.findall(r"^ +- (proxy|--\S+)$", patch, re.MULTILINE), re.findall(r"path: (/\w+)", patch)
        container = json.loads((ROOT / f"ecs/{name}.json").read_text())
        yield container["command"], [container["healthCheck"]["command"][2:]]


@scenario
def each_sidecar_relays_and_is_healthy_without_gcache(site):
    new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-keyout", "sidecar-ca.key"]
    site.run("openssl", "req", "-x509", *new_key, "-subj", "/CN=sidecar", "-out", "sidecar-ca.pem")
    ca = f"GCACHE_CA={(site.directory / 'sidecar-ca.pem').read_text()}"
    for arguments, checks in commands():
        port, admin_port, unused_port = free_ports(3)
        text = " ".join(arguments)
        has_group = "--group" in text
        for pattern, local in {
            r"postgres://\S+": site.upstream,
            r"--cache=\S+": "",
            "/etc/gcache/proxy/token": "app.token" if has_group else "missing.token",
            "/etc/gcache/proxy/ca.pem": "sidecar-ca.pem",
            "/run/gcache-proxy": ".",
            r"0\.0\.0\.0": HOST,
        }.items():
            text = re.sub(pattern, local, text)
        addresses = [f"--port={port}", f"--admin-port={admin_port}"]
        addresses += [f"--cache=rediss://{HOST}:{unused_port}"] * has_group
        site.start("sidecar", "env", ca, site.executable, *text.split(), *addresses)
        try:
            until("the proxy has started", lambda: "proxy started" in site.log("sidecar").read_text())
            url = f"postgres://app:gcache@{HOST}:{port}/postgres"
            assert site.run("psql", "-XAtc", NAME, url).stdout == "item 1\n"
            for check in checks:
                if isinstance(check, str):
                    assert fetch(f"http://{HOST}:{admin_port}{check}")
                else:
                    site.run(site.executable, *(it.replace(":2114", f":{admin_port}") for it in check))
        finally:
            site.kill("sidecar")
        site.log("sidecar").unlink()
