"""Without TLS, a hook sends its token, and trusts results, only after the server has proved that it knows the token."""

import hashlib

from impostor import REPLIES, Impostor, has_only_challenges
from testkit import HOST, Relay, until

from .application import Application
from .scenarios import NAME, bypassed, is_hit, scenario, served
from .site import Site

TOKEN = "private-0123456789abcdef"


def create_vault(site: Site) -> None:
    """The group `vault` needs TOKEN."""
    (site.directory / "vault.toml").write_text(
        f'[groups.vault]\nttl = "1h"\nfollow = true\ntoken_sha256 = "{hashlib.sha256(TOKEN.encode()).hexdigest()}"\n'
        f'[groups.vault.statements]\ncast = "{NAME % "$1::int8"}"\nplain = "{NAME % "$1"}"\n'
    )
    site.gcache.control("group", "apply", "vault.toml", "--unchecked")


def with_token(listener: Relay) -> str:
    return listener.url.replace("//", f"//:{TOKEN}@")


def log_of_refusal(first: Application, listener: Relay) -> str:
    """The second connection is that of the recovery, which does not block."""
    with first.restart(group="vault", url=with_token(listener)) as app:
        until("the hook retries", lambda: bypassed(app) or listener.count_sent(b"*") > 1)
        [line] = app.exit().splitlines()
    assert has_only_challenges(listener) and "private" not in line, (line, listener.connections)
    return str(line)


@scenario(warm=False)
def an_impostor_gets_only_challenges(first: Application) -> None:
    for kind, reply in REPLIES.items():
        with Impostor(reply) as impostor:
            line = log_of_refusal(first, impostor)
        causes = {"unknown token": "rejects the token", "starting": "not ready"}
        assert causes.get(kind, "has not proved") in line, line


@scenario(warm=False)
def a_local_relay_gets_only_challenges(first: Application) -> None:
    create_vault(first.site)
    with first.restart(group="vault", url=f"redis://:{TOKEN}@{HOST}:{first.site.resp_port}") as app:
        served(app)
    with Relay((HOST, first.site.resp_port), "redis") as relay:
        assert "?forwarded=true" in log_of_refusal(first, relay)


@scenario(warm=False)
def a_declared_forwarder_must_pass_the_proof_on_after_an_outage_too(first: Application) -> None:
    create_vault(first.site)
    names: list[bytes] = []

    def forge(command: list[bytes], _reply: bytes) -> bytes | None:
        names.append(command[0])
        return REPLIES["forged proof"] if command[0] == b"GCACHE.PROVE" else None

    with first.restart(group="vault", url=with_token(first.relay) + "?forwarded=true") as app:
        served(app)
        first.relay.tamper = forge
        until("the hook retries", lambda: not is_hit(app) and names.count(b"GCACHE.PROVE") > 1)
        assert b"AUTH" not in names, names
        first.relay.tamper = None
        served(app)
        assert "wrong proof" in app.exit()
