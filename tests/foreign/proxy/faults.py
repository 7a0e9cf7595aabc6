"""A gcache that is frozen, dead or misconfigured fails no statement."""

import signal
import time
from types import SimpleNamespace

from impostor import REPLIES, Impostor, has_only_challenges
from testkit import HOST, Proxy, Relay, fetch, until

from .site import COUNTER, EAGER, LOOKUPS, NAME, SLOW, is_hit, scenario
from .wire import Wire, error_code, query


def write_and_read(wire, count):
    for number in [*range(1, count), 0]:
        assert not error_code(wire.run(f"UPDATE counters SET n = {number} WHERE id = 1"))
        assert wire.value(COUNTER) == str(number)


@scenario
def a_frozen_or_dead_gcache_is_bypassed(site):
    process = site.gcache.process
    with site.own_proxy(*LOOKUPS) as proxy, Wire(proxy.port) as wire:
        until("a read is a hit", lambda: is_hit(proxy, wire, COUNTER))
        process.send_signal(signal.SIGSTOP)
        try:
            before = proxy.metric("lookup_seconds_count")
            write_and_read(wire, 100)
            assert proxy.metric("lookup_seconds_count") - before < 5
            until("the health check warns", lambda: "[!] cache" in fetch(f"{proxy.admin}/readyz?verbose"))
        finally:
            process.send_signal(signal.SIGCONT)
        until("a read is a hit again", lambda: is_hit(proxy, wire, COUNTER))
        site.kill(site.gcache.name)
        write_and_read(wire, 100)
        site.gcache.process = site.start(site.gcache.name, *process.args)
        until("a read is a hit after the restart", lambda: is_hit(proxy, wire, COUNTER))
        write_and_read(wire, 20)


@scenario
def a_write_does_not_wait_behind_a_lookup(site):
    site.warm(NAME)
    with site.own_proxy(*LOOKUPS, "--timeout=1m") as proxy, Wire(proxy.port) as wire:
        until("a read is a hit", lambda: is_hit(proxy, wire, NAME))
        site.gcache.process.send_signal(signal.SIGSTOP)
        try:
            wire.send(query(NAME))
            time.sleep(0.2)
            wire.send(query("UPDATE counters SET n = 0 WHERE id = 1"))
            wire.socket.settimeout(20)
            assert ("C", b"UPDATE 1\0") in wire.until_ready(2)
        finally:
            site.gcache.process.send_signal(signal.SIGCONT)


@scenario
def a_load_may_outlast_the_timeout(site):
    with site.own_proxy(*LOOKUPS) as proxy, Wire(proxy.port) as wire:
        # After a fast execution, the proxy would race each load, and a lost race pauses the statement for a minute.
        until("a read is a hit", lambda: is_hit(proxy, wire, SLOW.format(499)))
        counts = iter(range(500, 600))

        def is_loaded():
            misses, started_at = proxy.outcomes()["miss"], time.monotonic()
            wire.value(SLOW.format(next(counts)))
            return time.monotonic() - started_at > 0.3 and proxy.outcomes()["miss"] > misses

        until("a slow read is loaded by gcache", is_loaded)


@scenario
def a_wrong_token_is_logged_until_it_is_reloaded(site):
    (file := site.directory / "rotated.token").write_text("a-token-that-the-group-does-not-have")
    proxy = Proxy(site, site.gcache, site.upstream, f"--token-file={file}", *EAGER, name="proxy-rotated")
    site.wait_for_log(proxy.name, "gcache is unavailable.*WRONGPASS")
    assert "WRONGPASS" in proxy.report_text()
    with Wire(proxy.port) as wire:
        write_and_read(wire, 3)
        file.write_text((site.directory / "app.token").read_text())
        proxy.process.send_signal(signal.SIGHUP)
        until("a read is a hit", lambda: is_hit(proxy, wire, COUNTER))
    assert "unavailable" not in proxy.report_text()
    site.stop(proxy.name)


@scenario
def a_replaced_token_needs_no_signal(site):
    (file := site.directory / "replaced.token").write_text("a-token-that-the-group-does-not-have")
    proxy = Proxy(site, site.gcache, site.upstream, f"--token-file={file}", *EAGER, name="proxy-replaced")
    site.wait_for_log(proxy.name, "gcache is unavailable.*check --group and --token-file")
    (new := file.with_suffix(".new")).write_text((site.directory / "app.token").read_text())
    new.rename(file)
    site.warm(NAME, proxy=proxy)
    assert site.log(proxy.name).read_text().count("reloading") == 1
    file.write_text("")
    site.wait_for_log(proxy.name, "keeping the previous token")
    site.stop(proxy.name)


@scenario
def only_a_server_with_a_proof_gets_the_token(site):
    def start(listener, *flags):
        cache = SimpleNamespace(executable=site.executable, resp_port=listener.server_address[1])
        name = f"proxy-{next(site.numbers)}"
        return Proxy(site, cache, site.upstream, "--token-file=app.token", *EAGER, *flags, name=name)

    def assert_refused(listener, cause):
        proxy = start(listener)
        site.wait_for_log(proxy.name, f"gcache is unavailable.*{cause}")
        with Wire(proxy.port) as wire:
            write_and_read(wire, 3)
        site.stop(proxy.name)
        assert has_only_challenges(listener), listener.connections

    for kind, reply in REPLIES.items():
        with Impostor(reply) as impostor:
            causes = {"unknown token": "WRONGPASS", "starting": "not ready"}
            assert_refused(impostor, causes.get(kind, "has not proved"))
    with Relay((HOST, site.gcache.resp_port), "redis") as relay:
        assert_refused(relay, "--forwarded")
        proxy = start(relay, "--forwarded").wait_ready()
        site.warm(NAME, proxy=proxy)
        site.stop(proxy.name)
