"""The pool is bounded, its idle connections are in nobody's way, and it outlasts its server."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor

from testkit import HOST, Postgres, Relay, until

from .logins import refusal
from .pairs import Lab, lone_proxy, succeed
from .silence import Path, drop_packets
from .site import scenario
from .visits import leave, settle, visit
from .wire import Wire


def wait_for_queue(proxy, count):
    until(f"{count} clients wait", lambda: proxy.metric("pool_waiting_clients") == count)


def backends(lab, role):
    return int(lab.admin.value(f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{role}'"))


def pid_of_session(port, role):
    with Wire(port, role) as wire:
        return int(wire.value("SELECT pg_backend_pid()"))


@scenario
def further_clients_wait_for_a_limited_time(site):
    with Lab(site, "--pool", "--pool-size=1") as lab, ThreadPoolExecutor(20) as threads:
        role = lab.reset()
        with Wire(lab.proxy.port, role):
            waiting = [threads.submit(pid_of_session, lab.proxy.port, it) for it in [role, "app"] * 10]
            wait_for_queue(lab.proxy, len(waiting))
            assert backends(lab, role) == 1
        assert all(it.result() for it in waiting)
        impatient = lab.new_proxy(lab.server.port, "--pool", "--pool-size=1", "--pool-timeout=200ms")
        with Wire(impatient.port, role):
            error = refusal(impatient.port, role)
        assert error["C"] == "53300" and "--pool-size" in error["M"], error
        assert impatient.metric("pool_clients_total", outcome="timeout") == 1


@scenario
def an_idle_connection_gives_way_at_the_servers_limit(site):
    with Lab(site, "--pool") as lab, ThreadPoolExecutor() as threads:
        role = lab.reset("ALTER ROLE $role CONNECTION LIMIT 1")
        leave(lab.proxy, role, application_name="first")
        with Wire(lab.proxy.port, role, application_name="second"):
            waiting = threads.submit(pid_of_session, lab.proxy.port, role)
            until("the server has refused it", lambda: lab.proxy.metric("pool_waiting_clients"))
        assert waiting.result()


@scenario
def idle_connections_do_not_block_a_command_on_their_database(site):
    with Lab(site, "--pool") as lab, Wire(lab.proxy.port, "postgres") as admin:
        succeed(admin, "CREATE DATABASE original")
        for command in (
            "/* test */ CREATE DATABASE copy TEMPLATE original",
            "ALTER DATABASE original RENAME TO other; ALTER DATABASE other RENAME TO original",
            "DROP DATABASE original",
        ):
            with Wire(lab.proxy.port, "app", database="original") as wire:
                succeed(wire, "SELECT 1")
            succeed(admin, command)
        assert refusal(lab.proxy.port, "app", database="original")["C"] == "3D000"
        succeed(admin, "DROP DATABASE copy")


@scenario
def a_shutdown_closes_idle_connections_and_turns_away_the_queue(site):
    with Lab(site, "--pool", "--pool-size=2", "--shutdown-grace=10m") as lab, ThreadPoolExecutor() as threads:
        role, port = lab.reset(), lab.proxy.port
        with Wire(port, role) as busy, Wire(port, role):
            succeed(busy, "BEGIN")
            waiting = threads.submit(refusal, port, role)
            wait_for_queue(lab.proxy, 1)
            lab.proxy.process.send_signal(signal.SIGTERM)
            assert waiting.result()["C"] == "57P03"
            succeed(busy, "COMMIT")
        assert lab.proxy.process.wait(60) == 0
        site.kill(lab.proxy.name)
        idle = lab.new_proxy(lab.server.port, "--pool", "--shutdown-grace=10m")
        leave(idle, role)
        site.stop(idle.name)
        assert idle.process.returncode == 0
        until("the backends have exited", lambda: not backends(lab, role))


@scenario
def a_dead_idle_connection_is_not_handed_over(site):
    with Path(site) as path, lone_proxy(site, path.url, "--pool") as proxy:
        pid = leave(proxy, "app")
        assert site.sql(f"SELECT pg_terminate_backend({pid}, 60000)") == "t"
        until("the proxy has noticed", lambda: not proxy.metric("pool_connections", state="idle"))
        pid = leave(proxy, "app", "SELECT 1")
        drop_packets(path.ends[-1])
        site.sleep(1)
        with visit(proxy, "app") as wire:
            assert wire.value("SELECT pg_backend_pid()") != str(pid)


@scenario
def a_restart_fails_only_the_sessions_that_have_started(site):
    server = Postgres(site, name="restarting").start()
    check_interruption(site, f"postgres://{HOST}:{server.port}", server.stop, server.start)
    server.stop()


@scenario
def a_failover_fails_only_the_sessions_that_have_started(site):
    """While it has no server, the load balancer accepts each connection and closes it."""
    primary = Postgres(site, name="failing").start()
    standby = Postgres(site, name="promoted").start(follow=primary)
    with Relay((HOST, primary.port), "postgres") as balancer:

        def promote():
            assert standby.sql("SELECT pg_promote()") == "t"
            balancer.target = HOST, standby.port

        check_interruption(site, balancer.url, primary.stop, promote)
    standby.stop()


def check_interruption(site, upstream, interrupt, recover):
    is_over, served, refused = threading.Event(), [], []

    def work(port):
        while not is_over.is_set():
            try:
                with Wire(port, "postgres") as wire:
                    served.append(wire.value("SELECT pg_postmaster_start_time(), pg_current_xact_id()"))
            except ConnectionRefusedError as error:
                refused.append(error)
            except (AssertionError, ConnectionError):
                served.append(None)

    with lone_proxy(site, upstream, "--pool", "--pool-timeout=1m") as proxy, ThreadPoolExecutor() as threads:
        clients = [threads.submit(work, proxy.port) for _ in range(4)]
        try:
            until("clients are served", lambda: len(served) > 20)
            interrupt()
            wait_for_queue(proxy, len(clients))
            recover()
            until("the new server answers", lambda: len({*served} - {None}) == 2)
        finally:
            is_over.set()
        assert not any(it.result() for it in clients) and not refused, refused
        # A backend can be handed over once more before it gets the signal.
        assert served.count(None) <= 2 * len(clients), served.count(None)
        settle(proxy)
