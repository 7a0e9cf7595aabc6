"""Removes comments before any lookup by text, because a tracer gives each statement a different one."""

from .memo import remember
from .sql import COMMENT_MARK, MAX_CHARS, QUOTED

# Stands for any nested comment, whose statement the hook does not analyze.
NESTED = "/*/**/*/"


def strip_comments(text: str, has_params: bool) -> str:
    """Stops at a comment that is invalid or has a placeholder. The code between comments is scanned only once."""
    if len(text) > MAX_CHARS or not ("/" in text or "-" in text):
        return text
    block, line = _find(text, "/*", 0), _find(text, "--", 0)
    stripped, position = "", 0
    while (start := min(block, line)) < len(text):
        code = text[position:start]
        if (quote := _open_quote(code)) is not None:
            if not (quoted := QUOTED.match(text, position + quote)):
                break
            end = quoted.end()
            stripped += text[position:end]
        else:
            end, blank = _block_end(text, start) if start == block else (_line_end(text, start), "")
            comment = text[start:end]
            if not comment or "\0" in comment or (has_params and "%" in comment.replace("%%", "")):
                break
            stripped += code + blank
        position = end
        block = _find(text, "/*", end) if block < end else block
        line = _find(text, "--", end) if line < end else line
    return (stripped + text[position:]).strip(" ") if position else text


def _find(text: str, mark: str, start: int) -> int:
    """The length of the text if there is no mark. A search for one character is many times faster."""
    if (index := text.find(mark[0], start)) >= 0:
        index = text.find(mark, index)
    return index if index >= 0 else len(text)


def _line_end(text: str, start: int) -> int:
    return min(_find(text, "\n", start), _find(text, "\r", start))


def _block_end(text: str, start: int) -> tuple[int, str]:
    """The end of a block comment, or its start if it has none, and its replacement."""
    end = text.find("*/", start + 2)
    if end >= 0 and text.find("/*", start + 2, end + 1) < 0:
        return end + 2, " "
    depth = 0
    for mark in COMMENT_MARK.finditer(text, start):
        if not (depth := depth + (1 if mark[0] == "/*" else -1)):
            return mark.end(), NESTED
    return start, ""


@remember
def _open_quote(code: str) -> int | None:
    """The start of the string or quoted name inside which `code` ends."""
    return next((it.start() for it in QUOTED.finditer(f"{code} ") if it.end() > len(code)), None)
