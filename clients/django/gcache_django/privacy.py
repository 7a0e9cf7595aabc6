"""Finds the literals that may be a user's data, by the rule of the server's literals.rs."""

import re
from typing import NamedTuple

from .sql import TOKEN, symbol_of

MAX_PUBLIC_DIGITS = 3
UNITS = "1024 1048576 1073741824 1440 3600 86400 604800 60000 3600000 86400000 365.25 3959 6371 6371000".split()
# An operand inside more signs, casts and brackets counts as compared.
MAX_WRAPPERS = 16
TAKES_NAME = re.compile(r"\w*to_ts(?:query|vector)|ts_headline|date_trunc|date_part|extract")
TAKES_LENGTH = "bit char character varchar varying".split()
COMPARISONS = "= < > <= >= <> != between in".split()
BEFORE_OPERAND = "( [ , select distinct where on having by case when then else and or not".split()
PUNCTUATION = re.compile(r"[eE]?'[\s!-/:-@\[-`{-~]*'", re.A)
WORD = re.compile(r"'[a-z_]+'")
UNIT = r"[+-]?\d{1,3} (?:microsecond|millisecond|second|sec|minute|min|hour|day|week|month|mon|year)s?"
INTERVAL = re.compile(rf"'(?:[+-]?\d{{1,3}}|{UNIT}(?: {UNIT})*)'", re.A | re.I)
# The patterns of to_char() and its relatives.
FORMAT_PATTERN = re.compile(
    r'"[tz]"|month|mon|m[mis]|hh24|hh12|hh|[su]s|yyyy|yy|iyyy|i[wd]|ddd|dd|day|dy|d|ww|w|q|[ap]m|tz[hm]?|of|[ft]m|ff[36]'
    r"|[gl09 /:.,-]",
    re.A | re.I,
)


class Bracket(NamedTuple):
    """The innermost bracket around a token."""

    open: int | None = None
    # The symbol before it, `in` for any list or row of a list, or `select` for a subquery.
    owner: str = ""
    commas: int = 0
    awaits_upper_bound: bool = False


class Outline:
    """The context of each token of a statement."""

    def __init__(self, tokens: list[re.Match[str]]) -> None:
        # With `=` for the words of a comparison that also have other uses.
        self._symbols: list[str] = []
        self._brackets: list[Bracket] = []
        # For an opening bracket, the index after its closing one.
        self._ends = [len(tokens)] * len(tokens)
        current, outer, last = Bracket(), [], ""
        for index, symbol in enumerate(map(symbol_of, tokens)):
            self._brackets.append(current)
            is_comparison = symbol in ("symmetric", "asymmetric") or (last, symbol) == ("distinct", "from")
            if symbol in ("(", "["):
                is_list = last in ("array", "values") or (current.owner == "in" and last in ("(", "[", ","))
                outer.append(current)
                current = Bracket(index, "in" if is_list else last)
            elif symbol in (")", "]") and current.open is not None:
                self._ends[current.open] = index + 1
                current = outer.pop()
            elif symbol == ",":
                current = current._replace(commas=current.commas + 1)
            elif symbol in ("select", "values") and last != ".":
                current = current._replace(owner="in" if symbol == "values" else symbol)
            elif symbol == "between" or (symbol == "and" and current.awaits_upper_bound):
                current, is_comparison = current._replace(awaits_upper_bound=symbol == "between"), True
            self._symbols.append(last := "=" if is_comparison else symbol)

    def _at(self, index: int) -> str:
        return self._symbols[index] if 0 <= index < len(self._symbols) else ""

    def is_private(self, index: int, text: str) -> bool:
        if self._at(index) == "'":
            return not self._is_public_string(index, text)
        return self._at(index) == "0" and not self._is_public_number(index, text)

    def _is_public_string(self, index: int, text: str) -> bool:
        last, after, (_, owner, commas, _) = self._at(index - 1), self._at(index + 1), self._brackets[index]
        is_key = owner in ("json_build_object", "jsonb_build_object") and commas % 2 == 0 and last in ("(", ",")
        if is_key or last in ("->", "->>", "#>", "#>>", "?"):
            return len(re.findall("[0-9]", text)) <= MAX_PUBLIC_DIGITS
        is_argument = after in (",", "from") and last == "(" and TAKES_NAME.fullmatch(owner)
        is_name = is_argument or (after, self._at(index + 2)) == ("::", "regconfig")
        return bool((is_name and WORD.fullmatch(text)) or PUNCTUATION.fullmatch(text) or self._is_constant(index, text))

    def _is_constant(self, index: int, text: str) -> bool:
        """Whether a string is a short interval that is not compared, a format, or the time zone UTC."""
        last, (_, owner, commas, _) = self._at(index - 1), self._brackets[index]
        is_interval = last == "interval" or (self._at(index + 1), self._at(index + 2)) == ("::", "interval")
        is_short = len(re.findall("[0-9]", text)) <= MAX_PUBLIC_DIGITS
        takes_format = owner in ("to_char", "to_date", "to_timestamp") and (commas, last) == (1, ",")
        return bool(
            (is_interval and is_short and INTERVAL.fullmatch(text) and not self._is_compared(index))
            or (takes_format and FORMAT_PATTERN.sub("", text) == "''")
            or ((last == "zone" or owner in ("timezone", "date_trunc")) and text.lower() in ("'utc'", "'gmt'"))
        )

    def _is_public_number(self, index: int, text: str) -> bool:
        # As in the `1=1` of ORMs.
        faces_number = any(self._at(index + it) in COMPARISONS and self._at(index + 2 * it) == "0" for it in (-1, 1))
        return (
            text in ("0", "0.0")
            or (len(text) == 1 and faces_number)
            or (self._brackets[index].owner in TAKES_LENGTH and len(text) <= MAX_PUBLIC_DIGITS + 1)
            or (_is_short(text) and not self._is_compared(index))
        )

    def _is_compared(self, index: int) -> bool:
        """Whether a number is listed, begins the right side of a comparison, or is its whole left side."""
        start, end = index, index + 1
        for _ in range(MAX_WRAPPERS):
            last, after, bracket = self._at(start - 1), self._at(end), self._brackets[start]
            if bracket.owner == "select":
                is_element = (last, after) == ("select", ")")
            else:
                is_element = last in ("(", ",") and after in (")", ",", "as")
            if last in COMPARISONS or last in ("limit", "offset") or bracket.owner == "in":
                break
            if last in ("+", "-", "cast", "row", "interval"):
                start -= 1
            elif after in ("::", ".", "precision", "varying"):
                end += 1 if after.isalpha() else 2
            elif after == "(":
                end = self._ends[end]
            elif is_element and bracket.open is not None:
                start, end = bracket.open, self._ends[bracket.open]
            else:
                is_left = after in COMPARISONS or after in ("is", "not", "like", "ilike")
                return (is_left and last in BEFORE_OPERAND) or (last in ("case", "when") and after in ("when", "then"))
        return True


def _is_short(number: str) -> bool:
    """Whether it is a decimal with few digits, one digit followed by zeros, or one of UNITS."""
    mantissa, _, exponent = number.replace("_", "").lower().partition("e")
    if "." in mantissa:
        mantissa = mantissa.rstrip("0").rstrip(".")
    digits = mantissa.replace(".", "").lstrip("0") or "0"
    if len(digits.rstrip("0")) == 1 and digits.isdigit():
        return len(exponent) <= MAX_PUBLIC_DIGITS
    return not exponent and digits.isdigit() and (len(digits) <= MAX_PUBLIC_DIGITS or mantissa in UNITS)


def has_private_literals(text: str) -> bool:
    """Whether a parameterized text has a string or number that may be a value."""
    tokens = [token for token in TOKEN.finditer(text) if token.lastgroup != "space"]
    outline = Outline(tokens)
    return any(outline.is_private(index, token[0]) for index, token in enumerate(tokens))
