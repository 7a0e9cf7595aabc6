"""Classifies SQL text by its possible effects."""

import re
from enum import IntEnum

MAX_CHARS = 65536
# A parameter that has no number yet.
FRESH = "$0"


class Effect(IntEnum):
    """Each level may also have the effects of those before it."""

    NONE = 0  # Transaction control.
    READ = 1
    WRITE = 2  # Changes or locks rows, or changes settings.
    UNKNOWN = 3  # May take advisory locks, or commit.
    DDL = 4


TOKEN = re.compile(
    r"""(?P<space>(?:\s|--[^\r\n]*|/\*.*?(?:\*/|\Z))+)
    |(?P<string>[eE]'(?:[^'\\]|\\.|'')*'?|(?:'[^']*'?)+|(?P<tag>\$(?!\d)[\w\x80-\U0010ffff]*\$).*?(?:(?P=tag)|\Z))
    |(?P<name>(?:"[^"]*"?)+)
    |(?P<number>\.?\d[\w.]*)
    |[\w$\x80-\U0010ffff]+|::|(?:-(?!-)|[<>=!~@#&|]){0,3}[<>=]|.""",
    re.X | re.S | re.A,
)
NESTED_COMMENT = re.compile(r"/\*(?:(?!\*/).)*/\*", re.S)
QUOTED = re.compile(
    r"""/\*|--[^\r\n]*|"[^"]*"?|'[^']*'?
    |(?<![\w$\x80-\U0010ffff])(?:[eE]'(?:[^'\\]+|\\.|'')*'?|(\$(?!\d)[\w\x80-\U0010ffff]*\$).*?(?:\1|\Z))""",
    re.X | re.S | re.A,
)
LITERAL = re.compile(r"(?:'[^']*')+|(?<![\w$])-?\d+(\.\d+)?", re.A)
# gcache matches lists of other types only at their listed length.
CAST = r"::(?:int[248]?|integer|smallint|bigint|numeric|text|varchar|uuid|date)"
VALUE = rf"(?:\$\d+|%(?:\(\w+\))?s|(?:'[^']*')+|-?\d+(?:\.\d+)?)(?:{CAST})?"
ELEMENT, ROW = rf"(?:{VALUE}|\(\s*{VALUE}\s*\))", rf"\(\s*{VALUE}(?:\s*,\s*{VALUE})+\s*\)"
COLUMN = r'(?:[\w.]|"[^"]*")+'
LIST = re.compile(
    rf"""/\*.*?(?:\*/|\Z)|{QUOTED.pattern}
    |(?<![\w$])(in\s*\()\s*({ELEMENT})(?:\s*,\s*{ELEMENT})*\s*\)
    |(\(\s*{COLUMN}(?:\s*,\s*{COLUMN})+\s*\)\s*(?:not\s+)?in\s*\()\s*({ROW})(?:\s*,\s*{ROW})*\s*\)""",
    QUOTED.flags | re.I,
)
COMMENT_MARK = re.compile(r"/\*|\*/")
DDL = "create|alter|drop|truncate|grant|revoke|reassign|refresh|import|do"
CONTROL = re.compile(
    r"|(begin|start|commit|end|rollback|abort)( work| transaction| isolation level read committed| read only| ,)*"
    r"|(savepoint|release|rollback to) .*"
)
# Keywords and types that can precede a parenthesis, then built-in functions without side effects.
HARMLESS = frozenset(
    """all and any array as between by case cast char conflict decimal distinct else escape except exists filter from
    group having ilike in intersect join lateral like limit materialized not numeric offset on or over returning row
    select set some then timestamp union using values varchar varying when where zone
    abs array_agg array_length array_position array_to_json array_to_string ascii avg bool_and bool_or btrim
    cardinality ceil ceiling char_length chr coalesce concat concat_ws count cume_dist date date_add date_part
    date_subtract date_trunc dense_rank encode every exp extract first_value floor format generate_series greatest
    initcap json_agg json_build_array json_build_object json_extract_path json_extract_path_text json_object_agg
    json_to_tsvector jsonb_agg jsonb_array_elements jsonb_array_elements_text jsonb_array_length jsonb_build_array
    jsonb_build_object jsonb_extract_path jsonb_extract_path_text jsonb_object_agg jsonb_path_exists jsonb_path_query
    jsonb_path_query_first jsonb_to_tsvector jsonb_typeof lag last_value lead least left length ln log lower lpad
    ltrim make_interval make_timestamptz max md5 min mod now nth_value ntile nullif overlaps percent_rank
    percentile_cont phraseto_tsquery plainto_tsquery position power quote_literal quote_nullable random rank
    regexp_replace replace reverse right round row_number row_to_json rpad rtrim setweight sign split_part sqrt
    starts_with statement_timestamp stddev_pop stddev_samp string_agg string_to_array strpos substr substring sum
    timezone to_char to_date to_json to_jsonb to_number to_timestamp to_tsquery to_tsvector trim trunc ts_headline
    ts_rank ts_rank_cd unnest upper var_pop var_samp websearch_to_tsquery""".split()
)
QUERY = re.compile(r"[\s(]*select\b.*\bfrom\b", re.I | re.S)


def symbol_of(token: re.Match[str]) -> str:
    return {"string": "'", "name": '"', "number": "0"}.get(token.lastgroup or "") or token[0].lower()


def shorten(text: str) -> str:
    """Reduces each list of values to its first element, without its value. Ends before a nested comment."""

    def replace(match: re.Match[str]) -> str:
        if not (first := match[3] or match[5]):
            return match[0]
        first = LITERAL.sub(lambda it: FRESH if it[0][0] == "'" else "0.0" if it[1] else "0", first)
        return f"{match[2] or match[4]}{first})"

    return LIST.sub(replace, NESTED_COMMENT.split(text, 1)[0])


def outline(text: str) -> str:
    """The shortened text as lowercase tokens between spaces, with one character for each literal and quoted name."""
    return " ".join(symbol_of(token) for token in TOKEN.finditer(shorten(text)) if token.lastgroup != "space")


def classify(text: str) -> Effect:
    if len(text) > MAX_CHARS or NESTED_COMMENT.search(text):
        return Effect.DDL if re.search(rf"(^|;)\s*({DDL})\b", unquoted(text), re.I) else Effect.UNKNOWN
    return _classify_all(text)


def unquoted(text: str) -> str:
    """Drops strings, quoted names and nested comments, faster than an outline."""
    parts, position = [], 0
    while match := QUOTED.search(text, position):
        parts.append(text[position : match.start()])
        position, depth = match.end(), int(match[0] == "/*")
        while depth and (mark := COMMENT_MARK.search(text, position)):
            position, depth = mark.end(), depth + (1 if mark[0] == "/*" else -1)
    return " ".join([*parts, text[position:]])


def _classify_all(text: str) -> Effect:
    effects = [_classify_one(part.strip()) for part in outline(text).rstrip("; ").split(";")]
    return effects[0] if len(effects) == 1 else max(Effect.UNKNOWN, *effects)


def _classify_one(words: str) -> Effect:
    if CONTROL.fullmatch(words):
        return Effect.NONE
    if re.match(rf"(?!create temp)({DDL}) ", words):
        return Effect.DDL
    if words.startswith(("set ", "reset ")):
        return Effect.WRITE
    if not re.match(r"[( ]*(select|with|insert|update|delete) ", words):
        return Effect.UNKNOWN
    without_column_lists = re.sub(r" (into (\S+ \. )?|as |recursive )\S+ \(", " (", words)
    calls = re.findall(r" ((?:\. )?[\w\"]\S*)(?= \()", without_column_lists)
    if not HARMLESS.issuperset(calls):
        return Effect.UNKNOWN
    return Effect.WRITE if re.search(r"\b(insert|update|delete|into|for (key )?share)\b", words) else Effect.READ


def is_query(text: str) -> bool:
    """Whether the text looks like a read of a table, whatever its functions do."""
    return bool(QUERY.match(text[:MAX_CHARS]))
