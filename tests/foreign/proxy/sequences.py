"""Seeded sequences of messages, valid or not, get the replies of a direct connection."""

from random import Random
from struct import pack

from .site import SERVED, scenario
from .wire import FLUSH, SYNC, bind, close, describe, error_code, execute, extended, parse, query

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


class Generator(Random):
    def name(self):
        return self.choice(["", "", "a", "b"])

    def portal(self):
        return self.choice([""] * 7 + ["p"])

    def command(self):
        return self.choice(COMMANDS if self.random() < 0.8 else RARE_COMMANDS)

    def parse(self, name):
        if self.random() < 0.2:
            return parse(self.command(), name)
        return parse(self.choice(READS).format("$1"), name, self.choice([[], [], [23], [0], [20]]))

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
            return [query(self.choice(READS).format(self.randrange(4)))]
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
        return steps + RESET


def run(wire, step):
    """Closes the portal of a failed simple query, because executing that can crash PostgreSQL."""
    replies = wire.run(step)
    if error_code(replies) and any(isinstance(it, tuple) and it[0] == "Q" for it in step):
        wire.run([close("P"), SYNC])
    return replies


@scenario
def random_sequences_get_the_same_replies(site):
    options = site.options
    site.warm(*(it.format(1) for it in READS), *(extended(it.format("$1"), 1) for it in READS))
    before = site.proxy.outcomes()
    for first in range(0, options.sequences, SEQUENCES_PER_CONNECTION):
        with site.direct() as direct, site.connect() as proxied:
            for number in range(first, first + SEQUENCES_PER_CONNECTION):
                steps = Generator(f"{options.seed} {number}").sequence()
                expected, actual = ([run(wire, it) for it in steps] for wire in (direct, proxied))
                for index, (wanted, replies) in enumerate(zip(expected, actual, strict=True)):
                    assert replies == wanted, "\n".join(map(str, [number, *steps[: index + 1], replies, wanted]))
    outcomes = site.proxy.outcomes() - before
    print(f"{options.sequences} sequences: {dict(outcomes.most_common())}")
    assert sum(outcomes[it] for it in SERVED) > options.sequences / 5
