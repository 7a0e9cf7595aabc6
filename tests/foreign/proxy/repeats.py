"""Seeded sequences of repeated reads, migrations and settings get the replies of a direct connection."""

from .pairs import FORMS, Lab, hidden, simple, unnamed
from .sequences import Generator, run
from .site import scenario
from .wire import SYNC, close, query

# The proxy pauses a shape or a role after failures, and reports only the shapes that it still has.
SEQUENCES_PER_SHAPE, SEQUENCES_PER_CONNECTION, SEQUENCES_PER_PROXY = 10, 50, 2000
# A read of `u` returns none of its columns, because each session's temporary table has another OID.
READS = [
    "SELECT * FROM t WHERE id > {} ORDER BY id",
    "SELECT id, code, zoned, span FROM t WHERE id = {}",
    "SELECT count(*) FROM t WHERE day < '2025-01-03 10:00' AND id <> {}",
    "SELECT zoned < '2025-01-01 13:00', code = NULL, length(code) FROM t WHERE id = {}",
    "SELECT sum(kind) FROM t JOIN u USING (id) WHERE id IN ({}, 3)",
    "SELECT count(*) FROM t WHERE EXISTS (SELECT FROM u WHERE u.id > {} AND day < '2025-01-03 10:00')",
    "SELECT 6 / (id - 3) FROM public.t WHERE id = {}",
]
COMMANDS = [
    *["BEGIN", "BEGIN", "BEGIN READ ONLY", "COMMIT", "COMMIT", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"],
    *["INSERT INTO kept.log VALUES (1)", "SELECT 1", "", "SELECT 1 / 0", "SELEC"],
]
SETTINGS = [
    *["SET TimeZone = 'Asia/Tokyo'", "SET LOCAL TimeZone = 'America/Lima'", "SET DateStyle = German", "SET ROLE guest"],
    *["SET search_path = public", "SET LOCAL search_path = early", "SET transform_null_equals = on", "DEALLOCATE ALL"],
]
RARE_COMMANDS = [
    *SETTINGS,
    *map(hidden, SETTINGS),
    "DISCARD ALL",
    "COMMIT AND CHAIN",
    "BEGIN ISOLATION LEVEL REPEATABLE READ",
]
# Each with the command that undoes it.
MIGRATIONS = [
    ("ALTER TABLE t ADD extra int", "ALTER TABLE t DROP extra"),
    ("ALTER TABLE t ALTER day TYPE timestamp", "ALTER TABLE t ALTER day TYPE date"),
    ("ALTER TABLE t ALTER id TYPE int8", "ALTER TABLE t ALTER id TYPE int"),
    ("ALTER TABLE u ADD day timestamp DEFAULT '2025-01-03 09:00'", "ALTER TABLE u DROP day"),
    ("CREATE TABLE early.t AS SELECT * FROM t WHERE id > 1", "DROP TABLE early.t"),
    ("CREATE FUNCTION length(varchar) RETURNS int RETURN 7", "DROP FUNCTION length(varchar)"),
    ("ALTER TABLE u ENABLE ROW LEVEL SECURITY", "ALTER TABLE u DISABLE ROW LEVEL SECURITY"),
    ("REVOKE ALL ON u FROM PUBLIC", "GRANT ALL ON u TO PUBLIC"),
    ("REVOKE auditor FROM $role", "GRANT auditor TO $role"),
    ("UPDATE t SET code = code || 'x'", "UPDATE t SET code = left(code, 2); ANALYZE t"),
]
SETUP = "CREATE POLICY p ON u TO auditor USING (id > 1)"
# The server does not always analyze a named statement again after a migration, so two direct connections can differ.
RESET = [query("ROLLBACK"), query("RESET ROLE; RESET ALL"), close("S", "a"), close("S", "b"), SYNC]


class Repeater(Generator):
    """The steps of one connection. Most are plain reads of the current shape."""

    commands, rare_commands = COMMANDS, RARE_COMMANDS

    def __init__(self, seed):
        super().__init__(seed)
        self.applied, self.plain_reads = set(), 0

    def new_shape(self, number):
        """Returns the steps that repeat it."""
        self.reads = [self.choice(READS).replace("SELECT", f"SELECT 1 AS shape_{number},", 1)]
        return [form(self.reads[0].format("$1"), it % 2) for form in FORMS for it in range(9)]

    def batch(self):
        if self.random() < 0.4:
            return super().batch()
        self.plain_reads += 1
        sql, value = self.reads[0].format("$1"), self.randrange(4)
        return self.choice([[query(simple(sql, value))], unnamed(sql, value)])

    def migration(self):
        index = self.choice(sorted(self.applied) if self.applied and self.random() < 0.4 else range(len(MIGRATIONS)))
        self.applied ^= {index}
        return MIGRATIONS[index][index not in self.applied]


def compare(lab, first):
    """Both connections take each step in turn, so that they see the same tables. Returns the number of plain reads."""
    random, history = Repeater(f"{lab.site.options.seed} {first}"), []
    with lab.pair(SETUP) as pair:
        for number in range(first, first + SEQUENCES_PER_CONNECTION):
            if number % SEQUENCES_PER_SHAPE == 0:
                for step in random.new_shape(number):
                    history.append(step)
                    pair.same(step)
            steps = random.sequence()
            migrates_at = random.randrange(8 * len(steps))
            for index, step in enumerate([*steps, RESET]):
                if index == migrates_at < len(steps):
                    # It fails if the connections have locked its table.
                    history.append(migration := random.migration().replace("$role", pair.role))
                    lab.admin.run(f"SET LOCAL lock_timeout = 1; {migration}")
                history.append(step)
                expected, replies = run(pair.direct, step), run(pair.proxied, step)
                assert replies == expected, "\n".join(map(str, [number, *history[-20:], replies, expected]))
    return random.plain_reads


@scenario
def random_sequences_of_prepared_reads_get_the_same_replies(site):
    count, reads, prepared = site.options.sequences, 0, 0
    for start in range(0, count, SEQUENCES_PER_PROXY):
        with Lab(site) as lab:
            firsts = range(start, min(start + SEQUENCES_PER_PROXY, count), SEQUENCES_PER_CONNECTION)
            reads += sum(compare(lab, it) for it in firsts)
            prepared += lab.proxy.report()["prepared_executions"]
    print(f"{count} sequences: {prepared} prepared executions for {reads} plain reads")
    assert prepared > reads / 5
