"""Binary arguments and results have the bytes and the meaning that PostgreSQL gives them."""

from .site import SERVED, also_stored
from .wire import extended, rows

# For each column, values that the proxy converts, and after None some that it may relay.
VALUES = {
    "bool": ["t", "f"],
    "bytea": ["", r"\x00ff27"],
    "int2": ["-32768", "7"],
    "int4": ["2147483647", "-1"],
    "int8": ["-9223372036854775808", "0"],
    "float4": ["0.1", "-0", "1e-45", "3.4028235e38", None, "NaN", "-Infinity"],
    "float8": ["0.1", "5e-324", "1.7976931348623157e308", "123456789.125", None, "NaN", "Infinity"],
    "numeric": [
        "0",
        "0.00",
        "-12.5",
        "10000",
        "0.00001",
        "123456789.000100",
        "1e100",
        "1e-100",
        None,
        "NaN",
        "Infinity",
    ],
    "text": ["", "NULL", "é \"a\" 'b' \\ (c,d)\n😀"],
    "bpchar": ["a", "abc"],
    "citext": ["Ab"],
    "jsonb": ['{"a": [1, "\\""]}', "null"],
    "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
    "date": ["2000-01-01", "1999-12-31", "0001-01-01", "9999-12-31", None, "infinity", "0044-03-15 BC", "10000-01-01"],
    "time": ["00:00", "24:00", "01:02:03.000004", "23:59:59.5"],
    "timestamp": ["1999-12-31 23:59:59.999999", "2025-06-01", None, "-infinity", "0001-01-01 01:00 BC"],
    "timestamptz": ["2025-06-01 12:00:00.25+02", "1850-01-01 UTC", None, "infinity", "0001-01-01 01:00 UTC BC"],
    "interval": ["0", "1 year 2 mons -3 days +04:05:06.7", "-1 mon -00:00:00.000001", "1 day", "-1 year 1000 hours"],
    "mood": ["sad", "happy"],
    "ints": ["{}", "{1,-2}", "{NULL,3}", None, "{{1},{2}}", "[0:1]={1,2}"],
    "texts": ['{"",NULL,"NULL","a,b","\\"{\\\\"," x"}', "{a}"],
    "inet": [None, "10.0.0.1/8"],
}


@also_stored
def binary_values_equal_the_servers(site):
    cases = []
    site.sql("TRUNCATE typed")
    with site.direct() as direct:
        for column, values in VALUES.items():
            for index, text in enumerate(values):
                if text is not None:
                    number, is_converted = len(cases), None not in values[:index]
                    direct.value(
                        extended(f"INSERT INTO typed (id, of_{column}) VALUES ({number}, $1) RETURNING id", text)
                    )
                    select = extended(f"SELECT of_{column} FROM typed WHERE id = $1", number, results=[1])
                    [[binary]] = rows(direct.run(select))
                    find = extended(f"SELECT id FROM typed WHERE of_{column} = $1 ORDER BY id", binary, formats=[1])
                    cases.append(([select, find], is_converted))
    converted = [step for steps, is_converted in cases if is_converted for step in steps]
    site.warm(*converted)
    for zone in "UTC", "Europe/Amsterdam", "America/St_Johns":
        site.compare([f"SET TimeZone = '{zone}'", *converted], served=len(converted))
    others = [step for steps, is_converted in cases if not is_converted for step in steps]
    if site.is_storing:
        site.compare(others, served=len(others))
        return
    before = site.proxy.outcomes()
    site.compare(others)
    outcomes = site.proxy.outcomes() - before
    assert outcomes["arguments"] > sum(outcomes[it] for it in SERVED), outcomes
