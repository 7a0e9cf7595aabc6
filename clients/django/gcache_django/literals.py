"""Removes values from SQL text, for recordings, reports and logs."""

import re

from .memo import remember
from .sql import FRESH, TOKEN, shorten, symbol_of

# These match the end of the symbols before a token, of which they need this many.
CONTEXT = 8
COMPARED = r"(?<![0']) (?:[<>=]|[<>!]=|<>|i?like|between(?: (?:- )?[0'$]\d*(?: :: \S+)? and)?)"
BEFORE_NUMBER = re.compile(rf"(?: limit| offset|{COMPARED})(?: -)?$")
BEFORE_STRING = re.compile(rf"(?: limit| offset| (?:any|all) \(|{COMPARED})$")
BEFORE_PRIVATE_NUMBER = re.compile(r" (?:[<>=!]+|between(?: .* and)?)(?: -)?$")
BEFORE_KEY = re.compile(r" (?:->>?|#>>?|\?)$")
BEFORE_NAME = re.compile(r" (?:\w*to_ts(?:query|vector)|ts_headline|date_trunc|date_part|extract) \($")
# An operand of anything else is no argument for gcache.
AFTER_ARGUMENT = re.compile(r"[a-z),;]|::|$")
ADJACENT_WORDS = re.compile(r"\w[\w$]", re.A)
NUMBER = re.compile(r"\d+(\.\d+)?")
PUNCTUATION = re.compile(r"[eE]?'[\s!-/:-@\[-`{-~]*'", re.A)
WORD = re.compile(r"'[a-z_]+'")


def _split(text: str) -> tuple[list[re.Match[str]], list[str]]:
    """The tokens besides spaces, and their symbols, followed by two empty ones."""
    tokens = [token for token in TOKEN.finditer(text) if token.lastgroup != "space"]
    return tokens, [*map(symbol_of, tokens), "", ""]


def _before(symbols: list[str], index: int) -> str:
    return " ".join(["", *symbols[max(index - CONTEXT, 0) : index]])


def parameterize(text: str) -> str:
    """Drops comments, shortens lists, and replaces the literals that gcache treats as arguments.

    A compared number becomes 0 or 0.0, because `gcache group init` must know that the application sends a literal.
    """
    return _parameterize(shorten(text))


@remember
def _parameterize(text: str) -> str:
    tokens, symbols = _split(text)
    parts: list[str] = []
    numbers: dict[int | str, int] = {}
    for index, token in enumerate(tokens):
        part, gap = token[0], " " * (token.start() > tokens[index - 1].end())
        if symbols[index] in ("0", "'") and AFTER_ARGUMENT.match(symbols[index + 1]):
            before = _before(symbols, index)
            if part[0] == "'" and BEFORE_STRING.search(before):
                part = FRESH
            elif (number := NUMBER.fullmatch(part)) and BEFORE_NUMBER.search(before):
                if before.endswith("-"):
                    gap = parts.pop()[:-1]
                part = FRESH if before.endswith((" limit", " offset")) else "0.0" if number[1] else "0"
        if part[0] == "$" and part[1:].isdigit():
            part = f"${numbers.setdefault(index if part == FRESH else part, len(numbers) + 1)}"
        # As in `LIKE'a'AND`.
        if index and not gap and ADJACENT_WORDS.match(parts[-1][-1] + part[0]):
            gap = " "
        parts.append(gap + part)
    return "".join(parts).strip("; ")


def has_private_literals(text: str) -> bool:
    """Whether a parameterized text has a string or a compared or listed number that may be a value."""
    tokens, symbols = _split(text)
    # What precedes each open bracket, and the commas inside it so far.
    brackets = [("", 0)]
    for index, token in enumerate(tokens):
        symbol, last, (owner, commas) = symbols[index], symbols[index - 1], brackets[-1]
        if symbol in ("(", "["):
            brackets.append((owner if owner in ("in", "array") and last in ("(", "[", ",") else last, 0))
        elif symbol in (")", "]") and len(brackets) > 1:
            brackets.pop()
        elif symbol in (",", "select"):
            brackets[-1] = (owner if symbol == "," else "", commas + 1)
        elif symbol == "'":
            before, after = _before(symbols, index), symbols[index + 1 : index + 3]
            is_key = owner in ("json_build_object", "jsonb_build_object") and commas % 2 == 0 and last in ("(", ",")
            is_name = after == ["::", "regconfig"] or (after[0] in (",", "from") and BEFORE_NAME.search(before))
            is_public = is_key or BEFORE_KEY.search(before) or (is_name and WORD.fullmatch(token[0]))
            if not (is_public or PUNCTUATION.fullmatch(token[0])):
                return True
        elif symbol == "0" and token[0] not in ("0", "0.0"):
            # As in the `1=1` of ORMs.
            is_constant = len(token[0]) == 1 and symbols[index - 2] == "0"
            if owner in ("in", "array") or (not is_constant and BEFORE_PRIVATE_NUMBER.search(_before(symbols, index))):
                return True
    return False


@remember
def reported(text: str, with_literals: bool) -> str:
    """The text as it would be recorded, and else without literals."""
    text = parameterize(text)
    return text if with_literals or not has_private_literals(text) else redact(text)


def redact(text: str) -> str:
    """Drops comments and every literal, and shortens lists."""
    masks = {"space": " ", "string": "?", "number": "?"}
    return TOKEN.sub(lambda it: "?" if it[0] == FRESH else masks.get(it.lastgroup or "", it[0]), shorten(text))
