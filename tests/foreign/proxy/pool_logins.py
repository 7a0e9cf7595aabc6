"""PostgreSQL decides who gets a pooled connection."""

import os
import time

from testkit import HOST, Postgres, Supervisor, start_pgbouncer, until

from .logins import as_user, refusal, set_rules
from .pairs import Lab, lone_proxy
from .site import scenario
from .visits import leave, until_reused, visit
from .wire import Wire

LIMIT_SECONDS = 10


@scenario
def a_wrong_password_or_database_gets_no_connection(site):
    with Lab(site, "--pool", "--log=trace") as lab:
        role = lab.reset()
        until_reused(lambda: (leave(lab.proxy, role), leave(lab.proxy, role)))
        for password in "unguessable", "", "gcache ", "gcach":
            assert refusal(lab.proxy.port, role, password=password)["C"] == "28P01"
        assert "unguessable" not in site.log(lab.proxy.name).read_text()
        assert refusal(lab.proxy.port, role, password="gcache\0")["C"] == "08P01"
        assert refusal(lab.proxy.port, role, database="missing")["C"] == "3D000"
        with visit(lab.proxy, "app") as wire:
            assert wire.value("SELECT session_user") == "app"


@scenario
def a_change_of_a_role_applies_within_ten_seconds(site):
    """Each role keeps its connections in use meanwhile."""
    changes = {
        "password": "ALTER ROLE password PASSWORD 'other'",
        "nologin": "ALTER ROLE nologin NOLOGIN",
        "expired": "ALTER ROLE expired VALID UNTIL '2000-01-01'",
        "unwelcome": "REVOKE CONNECT ON DATABASE guarded FROM unwelcome",
        "setting": "ALTER ROLE setting IN DATABASE guarded SET app.tenant = 2",
        "renamed": "ALTER ROLE renamed RENAME TO old; CREATE ROLE renamed LOGIN PASSWORD 'gcache' IN ROLE unchanged",
        "unchanged": "",
    }

    def session(port, role):
        try:
            with Wire(port, role, database="guarded") as wire:
                return wire.value("SELECT concat(session_user, current_setting('app.tenant', true))")
        except ConnectionRefusedError as error:
            return dict(error.args[0])["C"]

    with Lab(site, "--pool") as lab:
        lab.sql("CREATE DATABASE guarded")
        lab.sql("REVOKE CONNECT ON DATABASE guarded FROM PUBLIC")
        for role in changes:
            lab.sql(f"CREATE ROLE {role} LOGIN PASSWORD '{lab.verifier}'; GRANT CONNECT ON DATABASE guarded TO {role}")
            with Wire(lab.proxy.port, role, database="guarded"):
                assert session(lab.proxy.port, role) == role
        lab.sql(";".join(changes.values()))
        deadline = time.monotonic() + LIMIT_SECONDS
        expected = {role: session(lab.server.port, role) for role in changes}
        while time.monotonic() < deadline:
            for role in changes:
                session(lab.proxy.port, role)
            site.sleep(0.2)
        for _ in range(3):
            assert {role: session(lab.proxy.port, role) for role in changes} == expected
        assert lab.proxy.metric("pool_clients_total", outcome="reused") > len(changes)


@scenario
def the_pool_logs_in_with_each_password_method(site):
    server = Postgres(site, name="methods").start()
    server.sql("""CREATE ROLE trusted LOGIN; CREATE ROLE plain LOGIN PASSWORD 'gcache';
        CREATE ROLE accented LOGIN PASSWORD 'Ⅸ é'; SET password_encryption = md5;
        CREATE ROLE hashed LOGIN PASSWORD 'gcache'""")
    methods = {"trusted": "trust", "plain": "password", "hashed": "md5", "all": "scram-sha-256"}
    set_rules(server, *(f"host all {role} all {method}" for role, method in methods.items()))
    with lone_proxy(site, f"postgres://{HOST}:{server.port}", "--pool") as proxy:
        for role, password in {"trusted": None, "plain": "gcache", "hashed": "gcache", "accented": "IX é"}.items():
            until_reused(lambda role=role, it=password: [leave(proxy, role, password=it) for _ in range(2)])
            assert role == "trusted" or refusal(proxy.port, role, password="wrong")["C"] == "28P01"
        if os.geteuid() == 0:
            with as_user(65534):
                assert "require a password" in refusal(proxy.port, "trusted")["M"]
                assert not refusal(proxy.port, "plain")
            # The proxy still asks for a password, which the server no longer checks.
            leave(proxy, "plain", application_name="a")
            set_rules(server, "host all all all trust")
            leave(proxy, "plain", password="any", application_name="a")
            with as_user(65534):
                assert refusal(proxy.port, "plain", password="any", application_name="a")["C"] == "28000"
    server.stop()


@scenario
def short_connections_get_one_recommendation(site):
    with Lab(site) as lab:

        def recommendations():
            for _ in range(60):
                Wire(lab.proxy.port).__exit__()
            return site.log(lab.proxy.name).read_text().count("add --pool")

        assert "--pool" not in lab.proxy.report_text()
        assert until("the proxy recommends the pool", recommendations) == recommendations() == 1
        assert "add --pool" in lab.proxy.report_text()


@scenario
def a_pooler_behind_the_pool_gets_no_connection_back(site):
    with Lab(site) as lab, Supervisor() as supervisor:
        port, _ = start_pgbouncer(supervisor, lab.server.port, {"auth_type": "scram-sha-256"})
        proxy = lab.new_proxy(port, "--pool")
        for _ in range(2):
            leave(proxy, "app", "SELECT 1")
        assert proxy.metric("pool_clients_total", outcome="new") == 2
