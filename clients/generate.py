"""Writes the hooks' lists of read-only functions from the server's. With --check, fails unless they are current."""

import sys
import textwrap
from pathlib import Path

HERE = Path(__file__).resolve().parent
SOURCE = "src/statements/learning/functions.txt"
NOTICE = f"Generated from {SOURCE} by clients/generate.py. Do not edit."


def generated() -> dict[Path, str]:
    lines = (HERE.parent / SOURCE).read_text().splitlines()
    words = sorted({word for line in lines if not line.startswith(("#", "[")) for word in line.split()})
    names = textwrap.indent(textwrap.fill(" ".join(words), 112), "    ")
    python = f'"""{NOTICE}"""\n\nNAMES = """\n{names}\n"""\nHARMLESS = frozenset(NAMES.split())\n'
    node = f"// {NOTICE}\nconst NAMES = `\n{names}\n`;\n\nexports.HARMLESS = new Set(NAMES.match(/\\w+/g));\n"
    return {HERE / "django/gcache_django/functions.py": python, HERE / "node-postgres/functions.cjs": node}


if __name__ == "__main__":
    for path, text in generated().items():
        if "--check" not in sys.argv:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f"{path} is outdated; run python3 clients/generate.py")
