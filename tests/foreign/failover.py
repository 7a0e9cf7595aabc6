"""Checks that the clients in examples/http/ follow the documented failover policy, against mock load balancers."""

import base64
import contextlib
import json
import socketserver
import ssl
import time

from balancers import HOSTS, SILENT, VALUE, Balancer, DnsHandler, refusing, serving
from drivers import NO_HEDGING, Driver
from examples import assert_equal, assert_error
from testkit import until

NAME = "gcache.test"
# The constants of the policy.
AVOID_SECONDS, BUDGET = 10, 100
REPLIES = {"get": {"values": [VALUE]}, "invalidate": {}}


class Fixture(contextlib.ExitStack):
    """Owns the balancers and drivers of one test."""

    def __init__(self, cluster, command):
        super().__init__()
        self.cluster, self.command = cluster, command

    def balancer(self, *statuses, **options):
        return self.enter_context(serving(Balancer(statuses, **options)))

    def driver(self, *urls, env=None):
        driver = Driver(self.cluster, self.command, ",".join(urls), env=env)
        self.callback(driver.process.terminate)
        return driver


def requests_survive_a_refusing_a_failing_and_a_silent_address(fixture):
    for op, reply in REPLIES.items():
        failing, silent = fixture.balancer(503), fixture.balancer(SILENT)
        healthy = fixture.balancer(200, after=[failing, silent])
        driver = fixture.driver(fixture.enter_context(refusing()), failing.url, silent.url, healthy.url)
        assert_equal(driver.call(op, ["Tom"]), reply)
        until("the silent attempt is closed", lambda silent=silent: not silent.held)
        assert_equal(len(healthy.invalidated), int(op == "invalidate"))


def the_first_attempt_stays_open_while_later_attempts_hang_or_fail(fixture):
    balancer = fixture.balancer(SILENT, SILENT, 502, 504, 200)
    assert_equal(fixture.driver(balancer.url).call("get", ["Tom"]), REPLIES["get"])
    assert_equal(balancer.held_at_answer, {0, 1})


def a_failing_address_is_avoided_and_healthy_ones_take_turns(fixture):
    failing, *healthy = (fixture.balancer(status) for status in (503, 200, 200))
    driver = fixture.driver(*(balancer.url for balancer in (failing, *healthy)), env=NO_HEDGING)
    started = time.monotonic()
    for _ in range(20):
        assert_equal(driver.call("get", ["Tom"]), REPLIES["get"])
    assert len(failing.hosts) <= 1 + (time.monotonic() - started) / AVOID_SECONDS, failing.hosts
    assert_equal([len(balancer.hosts) for balancer in healthy], [10, 10])


def an_origin_error_is_not_retried_and_its_address_is_not_avoided(fixture):
    problems = {"deadline": 504, "origin-timeout": 504, "origin-unavailable": 503, "bad-statement": 502}
    responses = [(status, json.dumps({"type": f"urn:gcache:problem:{name}"})) for name, status in problems.items()]
    first, second = fixture.balancer(*responses), fixture.balancer(200)
    driver = fixture.driver(first.url, second.url, env=NO_HEDGING)
    for name in problems:
        assert_error(driver.call("get", ["Tom"]), name)
        assert_equal(driver.call("get", ["Tom"]), REPLIES["get"])


def a_bad_key_does_not_end_the_retries_of_other_keys(fixture):
    results = [
        {"key": key, "key_base64": base64.b64encode(key.encode()).decode(), "status": status}
        for key, status in [("bad", 400), ("Tom", 503)]
    ]
    balancer = fixture.balancer((200, json.dumps({"results": results})), 200)
    assert_error(fixture.driver(balancer.url, env=NO_HEDGING).call("invalidate", ["bad", "Tom"]), "400", ["bad"])
    assert_equal(len(balancer.invalidated), 1)


def an_outage_at_most_doubles_the_load(fixture):
    balancer, reads = fixture.balancer(503), 50
    driver = fixture.driver(balancer.url)
    assert_error(driver.call("get", ["Tom"] * reads), "503")
    assert len(balancer.hosts) <= 2 * reads + BUDGET, len(balancer.hosts)


def every_address_of_a_name_is_used_and_the_name_is_verified(fixture):
    folder = fixture.cluster.directory
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "balancer.pem", folder / "balancer.key")
    failing = fixture.balancer(503, tls=tls)
    port = failing.server_address[1]
    silent = fixture.balancer(SILENT, address=(HOSTS[1], port), tls=tls)
    healthy = fixture.balancer(200, address=(HOSTS[2], port), tls=tls, after=[failing, silent])
    dns = fixture.enter_context(serving(socketserver.UDPServer((HOSTS[0], 0), DnsHandler)))
    env = {
        "TEST_ADDRESSES": ",".join(HOSTS),
        "TEST_DNS": "{}:{}".format(*dns.server_address),
        "SSL_CERT_FILE": str(folder / "balancer.pem"),
        "NODE_EXTRA_CA_CERTS": str(folder / "balancer.pem"),
    }
    assert_equal(fixture.driver(f"https://{NAME}:{port}", env=env).call("get", ["Tom"]), REPLIES["get"])
    assert_equal(set(healthy.hosts), {f"{NAME}:{port}"})
    assert_error(fixture.driver(f"https://other.test:{port}", env=env).call("get", ["Tom"]), "503")
    assert_equal(set(healthy.hosts), {f"{NAME}:{port}"})


def check(cluster, commands):
    """Runs the checks; the cluster need not be started."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "balancer.key"]
    subject = ["-subj", f"/CN={NAME}", "-addext", f"subjectAltName=DNS:{NAME}"]
    cluster.run("openssl", "req", "-x509", *key, *subject, "-out", "balancer.pem")
    for language, command in commands.items():
        for test in (
            requests_survive_a_refusing_a_failing_and_a_silent_address,
            the_first_attempt_stays_open_while_later_attempts_hang_or_fail,
            a_failing_address_is_avoided_and_healthy_ones_take_turns,
            an_origin_error_is_not_retried_and_its_address_is_not_avoided,
            a_bad_key_does_not_end_the_retries_of_other_keys,
            an_outage_at_most_doubles_the_load,
            every_address_of_a_name_is_used_and_the_name_is_verified,
        ):
            print(f"{language}: {test.__name__}", flush=True)
            with Fixture(cluster, command) as fixture:
                test(fixture)
