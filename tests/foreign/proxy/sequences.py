"""Seeded sequences of messages, valid or not, get the replies of a direct connection."""

import select
from random import Random
from struct import pack

from testkit import HOST, Relay

from .site import EAGER, SERVED, also_stored, scenario
from .wire import FLUSH, SYNC, Wire, bind, close, describe, encode, error_code, execute, extended, parse, query

SEQUENCES_PER_CONNECTION = 10
READS = [
    "SELECT id, name, at FROM items WHERE shelf = {} ORDER BY id",
    "SELECT n FROM counters WHERE id = {}",
    "SELECT count(*), max(took) FROM items WHERE id > {}",
    "SELECT 6 / (id - {}::int) AS ratio FROM items WHERE id = 3",
]
COMMANDS = [
    *["BEGIN", "BEGIN", "BEGIN READ ONLY", "COMMIT", "COMMIT", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"],
    *["UPDATE counters SET n = n + 1 WHERE id = 1", "SELECT count_up()", "SELECT 1", "", "SELECT 1 / 0", "SELEC"],
]
RARE_COMMANDS = [
    *["BEGIN ISOLATION LEVEL REPEATABLE READ", "COMMIT AND CHAIN", "DISCARD ALL", "DEALLOCATE ALL", "DEALLOCATE a"],
    *["PREPARE a AS SELECT name FROM items WHERE id = $1", "SET TimeZone = 'Asia/Tokyo'", "SET ROLE guest"],
    *["SET LOCAL search_path = other", "SET IntervalStyle = iso_8601", "RESET ALL", "COPY items TO STDOUT"],
    *["SELECT run('DEALLOCATE ALL')", "SELECT 1; BEGIN", "SELECT n FROM counters WHERE id = 1 FOR UPDATE"],
]
RESET = ["ROLLBACK", "RESET ROLE; RESET ALL; UPDATE counters SET n = 0 WHERE n <> 0", [close("S", "a"), SYNC]]
# What an idle server can send.
NOTIFICATION, PARAMETER = ("A", b"\0\0\0\7news\0payload\0"), ("S", b"is_injected\0on\0")
NOTICE = "N", b"SNOTICE\0Minjected\0\0"
INJECTED = [NOTIFICATION, PARAMETER, ("N", (("S", "NOTICE"), ("M", "injected")))]
# Longer than most lookups.
PAUSE_SECONDS = 0.02


class Interrupter(Relay):
    """Follows each ReadyForQuery with the start of an asynchronous message, and sends its rest after a pause."""

    def __init__(self, site):
        self.random, self.notifications = Random(site.options.seed), 0
        super().__init__((HOST, site.postgres.port), "postgres")

    def forward(self, client, server, _connection):
        unsent, rest = b"", b""
        while True:
            ready = select.select([client, server], [], [], PAUSE_SECONDS if rest else None)[0]
            client.sendall(rest)
            rest = b""
            for source in ready:
                if not (chunk := source.recv(1 << 16)):
                    return
                if source is client:
                    server.sendall(chunk)
                    continue
                unsent, output = unsent + chunk, b""
                while len(unsent) >= 5 and len(unsent) > (length := int.from_bytes(unsent[1:5])):
                    message, unsent = unsent[: length + 1], unsent[length + 1 :]
                    output, rest = output + rest + message, b""
                    if message[:1] == b"Z":
                        injected = self.random.choice([NOTIFICATION, NOTIFICATION, NOTICE, PARAMETER])
                        self.notifications += injected == NOTIFICATION
                        cut = self.random.randrange(len(injected := encode([injected])) + 1)
                        output, rest = output + injected[:cut], injected[cut:]
                client.sendall(output)


class Generator(Random):
    reads, commands, rare_commands = READS, COMMANDS, RARE_COMMANDS

    def name(self):
        return self.choice(["", "", "a", "b"])

    def portal(self):
        return self.choice([""] * 7 + ["p"])

    def command(self):
        return self.choice(self.commands if self.random() < 0.8 else self.rare_commands)

    def parse(self, name):
        if self.random() < 0.2:
            return parse(self.command(), name)
        return parse(self.choice(self.reads).format("$1"), name, self.choice([[], [], [23], [0], [20]]))

    def bind(self, name, portal=""):
        number = self.randrange(4)
        usual = [([number], []), ([number], [0]), ([pack("!i", number)], [1])]
        values, formats = self.choice(usual * 6 + [([], []), ([None], []), (["x"], []), ([1, 2], []), ([1], [0, 0])])
        results = self.choice([[], [], [0], [1], [1], [1, 0, 1]])
        return bind(*values, name=name, portal=portal, formats=formats, results=results)

    def message(self):
        return self.choice(
            [
                lambda: self.parse(self.name()),
                lambda: self.bind(self.name(), self.portal()),
                lambda: describe("S", self.name()),
                lambda: describe("P", self.portal()),
                lambda: execute(self.portal(), self.choice([0, 0, 1])),
                lambda: close("S", self.name()),
                lambda: close("P", self.portal()),
                lambda: FLUSH,
            ]
        )()

    def batch(self):
        """As a driver would send it, often with one message more or less."""
        name, kind = self.name(), self.random()
        if kind < 0.2:
            return [query(self.choice(self.reads).format(self.randrange(4)))]
        if kind < 0.35:
            return [query(self.command())] if self.random() < 0.7 else extended(self.command())
        if kind < 0.45:
            return [*(self.message() for _ in range(self.randrange(4))), SYNC]
        messages = [parse("BEGIN"), bind(), execute()] * (self.random() < 0.1)
        messages += [close("S", name)] * (self.random() < 0.4) + [self.parse(name)] * (self.random() < 0.7)
        messages += [self.bind(name), *[describe()] * self.randrange(2), execute("", self.choice([0] * 6 + [1, 3, -1]))]
        if self.random() < 0.15:
            messages.insert(self.randrange(len(messages) + 1), self.message())
        if self.random() < 0.05:
            del messages[self.randrange(len(messages))]
        return [*messages, SYNC]

    def sequence(self):
        steps = []
        for _ in range(self.randrange(2, 8)):
            if (kind := self.random()) < 0.08:
                name = self.name()
                steps += [[self.parse(name), describe("S", name), FLUSH], [self.bind(name), execute(), SYNC]]
            else:
                first, second = self.batch(), self.batch() if kind < 0.2 else []
                steps.append(first + [close("P")] * (first[0][0] == "Q" and second[-1:] == [SYNC]) + second)
        return steps


def run(wire, step):
    """Closes the portal of a failed simple query, because executing that can crash PostgreSQL."""
    replies = wire.run(step)
    if error_code(replies) and any(isinstance(it, tuple) and it[0] == "Q" for it in step):
        wire.run([close("P"), SYNC])
    return replies


def compare(site, proxy, count):
    site.warm(*(it.format(1) for it in READS), *(extended(it.format("$1"), 1) for it in READS), proxy=proxy)
    before = proxy.outcomes()
    for first in range(0, count, SEQUENCES_PER_CONNECTION):
        with site.direct() as direct, Wire(proxy.port) as proxied:
            for number in range(first, first + SEQUENCES_PER_CONNECTION):
                steps = Generator(f"{site.options.seed} {number}").sequence() + RESET
                expected, actual = ([run(wire, it) for it in steps] for wire in (direct, proxied))
                for index, (wanted, replies) in enumerate(zip(expected, actual, strict=True)):
                    replies = [it for it in replies if it not in INJECTED]
                    assert replies == wanted, "\n".join(map(str, [number, *steps[: index + 1], replies, wanted]))
    outcomes = proxy.outcomes() - before
    print(f"{count} sequences: {dict(outcomes.most_common())}")
    assert sum(outcomes[it] for it in SERVED) > count / 5


@also_stored
def random_sequences_get_the_same_replies(site):
    compare(site, site.proxy, site.options.sequences)


@scenario
def asynchronous_messages_may_be_split_at_any_byte(site):
    with Interrupter(site) as path, site.own_proxy(*EAGER, upstream=f"{path.url}?sslmode=disable") as proxy:
        compare(site, proxy, site.options.sequences // 5)
        before = path.notifications
        with Wire(proxy.port) as wire:
            replies = [it for _ in range(50) for it in wire.run(READS[1].format(1))]
            wire.send(("X", b""))
            last = wire.file.read()
        assert replies.count(NOTIFICATION) + last.count(encode([NOTIFICATION])) == path.notifications - before
