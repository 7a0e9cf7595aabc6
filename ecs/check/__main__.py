"""Checks the templates in every scenario, their upgrade from the previous release, that each of the `mistakes` is found, and docs/."""

import ast
import inspect
import re
import sys

from . import api_strings, availability, exposure, in_place, nlb, ownership, pages, rules
from .mistakes import MISTAKES
from .resolve import ORDER, resolve, texts
from .parameter_sets import LONGEST_ENV, SCENARIOS

RULE_MODULES = [rules, api_strings, availability, ownership, nlb, exposure]


def problems(given, sources=None):
    stacks, errors = resolve(given, sources)
    return errors or [found for module in RULE_MODULES for found in module.check(stacks)]


def sayings():
    """All that the rules can say, as patterns."""
    source = "\n".join(inspect.getsource(module) for module in [*RULE_MODULES, in_place])
    said = [each.value for each in ast.walk(ast.parse(source)) if isinstance(each, (ast.Yield, ast.YieldFrom))]
    for text in [each.elt if isinstance(each, ast.GeneratorExp) else each for each in said]:
        if isinstance(text, (ast.JoinedStr, ast.Constant)):
            parts = text.values if isinstance(text, ast.JoinedStr) else [text]
            yield "".join(re.escape(part.value) if isinstance(part, ast.Constant) else ".*" for part in parts)
    # A quotation that a newer botocore rewords would otherwise stop applying unnoticed.
    yield from (re.escape(sentence) for sentence, _ in api_strings.DOCUMENTED)


def unnoticed():
    """Mistakes that are not found by what should find them, and rules that find none."""
    caught = []
    for what, stack, before, after, says, *scenario in MISTAKES:
        sources = texts()
        if before not in sources[stack]:
            yield f"mistakes.py: {stack}.yaml has no {before!r}"
            continue
        sources[stack] = sources[stack].replace(before, after, 1)
        if scenario == ["upgrade"]:
            found = in_place.check(sources)
        else:
            given = SCENARIOS[scenario[0] if scenario else "small"]
            found = problems({key: value for key, value in given.items() if key != "Access"}, sources)
        told = [each for each in found if says in each]
        if not told:
            yield f"nobody notices this mistake: {what}"
        caught += told
    for saying in sayings():
        if not any(re.search(f"{saying}$", each) for each in caught):
            yield f"mistakes.py has none for the rule that says {saying!r}"


def main():
    found = [f"{name}: {each}" for name, given in SCENARIOS.items() for each in problems(given) or problems({**given, "Env": LONGEST_ENV})]
    found += [*in_place.check(texts()), *unnoticed(), *pages.check("--bless" in sys.argv)]
    print("\n".join(found) or f"{len(SCENARIOS)} scenarios of {len(ORDER)} stacks and the upgrade passed, and the rules detected all {len(MISTAKES)} injected errors")
    sys.exit(bool(found))


main()
