"""Checks that a server knows the token, before it is sent without TLS. See docs/internals/cluster.md."""

import hashlib
import hmac
import re
import secrets
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

MAX_REPLY_BYTES = 256
REPLY_LINES = 11
ADDRESS = rb"\$\d+\r\n([0-9a-f.:]+)\r\n\$\d+\r\n(\d{1,5})\r\n"
PROOF = re.compile(rb"\*5\r\n" + ADDRESS * 2 + rb"\$64\r\n([0-9a-f]{64})\r\n")
# Only this much of an unproved server's error is logged.
ERROR = re.compile(rb"-([A-Za-z ]{0,60})")
REFUSALS = {"WRONGPASS": "WRONGPASS unknown token", "LOADING": "gcache is not ready yet"}
UNPROVED = "the server has not proved that it knows the token ({}); check the address in url, and upgrade gcache first"
FORWARDED = (
    "the server on this host has proved another connection than the hook's; "
    "if a published port, tunnel or load balancer forwards to gcache, use TLS or end the url with ?forwarded=true"
)


class Challenge:
    """For one connection. `is_forwarded` accepts a local server that sees other addresses."""

    def __init__(self, token: str, is_forwarded: bool) -> None:
        self._key, self._nonce = hashlib.sha256(token.encode()).digest(), secrets.token_hex(16)
        self._is_forwarded = is_forwarded
        self.command = ("GCACHE.PROVE", self._nonce, self._sign(f"gcache client {self._nonce}"))

    def _sign(self, message: str) -> str:
        return hmac.digest(self._key, message.encode(), "sha256").hex()

    def failure(self, reply: bytes, local: Any, peer: Any) -> str:
        """Empty if the server may get the token. `local` and `peer` are the socket's addresses."""
        if error := ERROR.match(reply):
            words = error[1].decode().strip()
            return REFUSALS.get(words.partition(" ")[0]) or UNPROVED.format(words)
        if not (match := PROOF.fullmatch(reply)):
            return UNPROVED.format("invalid reply")
        *fields, proof = (it.decode() for it in match.groups())
        if not hmac.compare_digest(proof, self._sign(f"gcache server {self._nonce} {' '.join(fields)}")):
            return UNPROVED.format("wrong proof")
        # Another local user could relay the exchange to the real server. A remote peer may be a load balancer.
        server, client = _canonical(peer), _canonical(local)
        is_compared = not self._is_forwarded and (server[0].is_loopback or server[0] == client[0])
        return FORWARDED if is_compared and (_canonical(fields[:2]), _canonical(fields[2:])) != (server, client) else ""


def is_complete(reply: bytes) -> bool:
    """Whether further bytes could not make it a proof."""
    lines = REPLY_LINES if reply.startswith(b"*5\r\n") else 1
    return reply.count(b"\r\n") >= lines or len(reply) > MAX_REPLY_BYTES


def _canonical(address: Any) -> tuple[IPv4Address | IPv6Address, int]:
    ip = ip_address(address[0].partition("%")[0])
    return getattr(ip, "ipv4_mapped", None) or ip, int(address[1])
