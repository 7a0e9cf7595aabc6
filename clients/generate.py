"""Writes the hooks' copies of the server's function list and bypass causes. --check fails unless they are current."""

import json
import sys
import textwrap
from pathlib import Path

HERE = Path(__file__).resolve().parent
SOURCE = "crates/sql/src/matching/functions.txt"
NOTICE = f"Generated from {SOURCE} by clients/generate.py. Do not edit."
BYPASSES = "crates/sql/src/usage/bypasses.txt"


def functions() -> dict[Path, str]:
    lines = (HERE.parent / SOURCE).read_text().splitlines()
    words = sorted({word for line in lines if not line.startswith(("#", "[")) for word in line.split()})
    names = textwrap.indent(textwrap.fill(" ".join(words), 112), "    ")
    python = f'"""{NOTICE}"""\n\nNAMES = """\n{names}\n"""\nHARMLESS = frozenset(NAMES.split())\n'
    node = f"// {NOTICE}\nconst NAMES = `\n{names}\n`;\n\nexports.HARMLESS = new Set(NAMES.match(/\\w+/g));\n"
    return {HERE / "django/gcache_django/functions.py": python, HERE / "node-postgres/functions.cjs": node}


def explanations() -> dict[Path, str]:
    notice = NOTICE.replace(SOURCE, BYPASSES)
    paragraphs = [it.splitlines() for it in (HERE.parent / BYPASSES).read_text().split("\n\n")[1:]]
    table = json.dumps({name: [cause, remedy] for name, cause, remedy in paragraphs}, indent=2)
    python = f'"""{notice}"""\n\nEXPLANATIONS = {table}  # fmt: skip\n'
    node = f"// {notice}\n/** @type {{Record<string, string[]>}} */\nexports.EXPLANATIONS = {table};\n"
    return {HERE / "django/gcache_django/explanations.py": python, HERE / "node-postgres/explanations.cjs": node}


if __name__ == "__main__":
    for path, text in (functions() | explanations()).items():
        if "--check" not in sys.argv:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f"{path} is outdated; run python3 clients/generate.py")
