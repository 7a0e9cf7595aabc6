"""Checks all stacks with all sizes by `rules`, that each of the `mistakes` is found, and what docs/ says of the stacks."""

import ast
import inspect
import re
import sys

from . import pages, rules
from .mistakes import MISTAKES
from .resolve import environment, resolve, texts

SIZES = ["dev", "small", "large"]


def problems(given, sources=None):
    stacks, errors = resolve(given, sources)
    return errors or rules.check(stacks)


def sayings():
    """All that the rules can say, as patterns."""
    said = [each.value for each in ast.walk(ast.parse(inspect.getsource(rules))) if isinstance(each, (ast.Yield, ast.YieldFrom))]
    for text in [each.elt if isinstance(each, ast.GeneratorExp) else each for each in said]:
        if isinstance(text, (ast.JoinedStr, ast.Constant)):
            parts = text.values if isinstance(text, ast.JoinedStr) else [text]
            yield "".join(re.escape(part.value) if isinstance(part, ast.Constant) else ".*" for part in parts)


def unnoticed():
    """Mistakes that are not found by what should find them, and rules that find none."""
    caught = []
    for what, stack, before, after, says in MISTAKES:
        sources = texts()
        if before not in sources[stack]:
            yield f"mistakes.py: {stack}.yaml has no {before!r}"
            continue
        sources[stack] = sources[stack].replace(before, after, 1)
        given = environment("small")
        given.pop("Access")
        told = [each for each in problems(given, sources) if says in each]
        if not told:
            yield f"nobody notices this mistake: {what}"
        caught += told
    for saying in sayings():
        if not any(re.fullmatch(saying, each) for each in caught):
            yield f"mistakes.py has none for the rule that says {saying!r}"


def main():
    found = [f"{size}: {each}" for size in SIZES for each in problems(environment(size))]
    found += [*unnoticed(), *pages.check("--bless" in sys.argv)]
    print("\n".join(found) or f"{len(SIZES)} presets of 7 stacks passed, and the rules detected all {len(MISTAKES)} injected errors")
    sys.exit(bool(found))


main()
