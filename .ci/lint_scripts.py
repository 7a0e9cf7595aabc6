"""Lints every shell, Python, JavaScript and TypeScript file of the current checkout that is not in lint/exempt.txt.

Source is type-checked too; tests are not. A missing checker is a failure.
"""

import fcntl
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

CONFIG = Path(__file__).resolve().parent / "lint"
EXEMPT = set((CONFIG / "exempt.txt").read_text().splitlines())
TOOLS = Path.home() / ".cache/gcache/tools/lint"
MODULES = TOOLS / "node_modules"
MYPY_CACHE = TOOLS / "mypy-cache"

# By file extension, or by the interpreter in the first line.
LANGUAGES = {
    "shell": (r"\.(ba)?sh", rb"#!.*\b(ba|da)?sh\b"),
    "python": (r"\.pyi?", rb"#!.*\bpython"),
    "javascript": (r"\.[cm]?[jt]sx?", rb"#!.*\bnode\b"),
}
TEST = re.compile(r"(^|/)(tests/|tests\.py$|test_[^/]*$)|[._](test|spec)\.\w+$")


def files(language: str) -> list[str]:
    """The files to check, committed or not."""
    suffix, interpreter = LANGUAGES[language]
    listed = subprocess.check_output(["git", "ls-files", "-zco", "--exclude-standard"], text=True).split("\0")
    return [
        str(path)
        for path in map(Path, sorted(set(listed) - EXEMPT))
        if path.is_file() and (re.fullmatch(suffix, path.suffix) or re.match(interpreter, path.read_bytes()))
    ]


def sources(names: list[str]) -> list[str]:
    return [name for name in names if not TEST.search(name)]


def passes(command: list[str], names: list[str]) -> bool:
    return not names or subprocess.run([*command, *names], check=False).returncode == 0


def passes_mypy(names: list[str]) -> bool:
    """Checkouts take turns with one cache, which saves analyzing the standard library and Django in each run."""
    # New source may import and call the exempt files, which have no annotations.
    mypy = ["mypy", "--strict", "--follow-imports=silent", "--allow-untyped-calls", "--scripts-are-modules"]
    MYPY_CACHE.mkdir(parents=True, exist_ok=True)
    with (MYPY_CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return passes([*mypy, f"--cache-dir={MYPY_CACHE}"], names)


def passes_tsc(names: list[str]) -> bool:
    """Type-checks `names`. Errors inside exempt files that they import do not count."""
    if not names:
        return True
    options = {
        "strict": True, "noEmit": True, "allowJs": True, "checkJs": True, "skipLibCheck": True, "jsx": "preserve",
        "target": "esnext", "module": "preserve", "allowImportingTsExtensions": True,
        "typeRoots": [f"{MODULES}/@types"], "types": ["node"], "paths": {"*": [f"{MODULES}/*", f"{MODULES}/*/dist"]},
    }  # fmt: skip
    with tempfile.TemporaryDirectory() as folder:
        project = Path(folder, "tsconfig.json")
        project.write_text(json.dumps({"compilerOptions": options, "files": list(map(os.path.abspath, names))}))
        done = subprocess.run(["tsc", "--project", project], stdout=subprocess.PIPE, text=True, check=False)
    errors = re.findall(r"^\S.*\n(?: .*\n)*", done.stdout, re.M)
    counted = [error for error in errors if error.partition("(")[0] not in EXEMPT]
    print("".join(counted), end="")
    return done.returncode == 0 or (bool(errors) and not counted)


def main() -> None:
    os.environ["PATH"] = f"{TOOLS}/bin:{MODULES}/.bin:{os.environ['PATH']}"
    os.environ["NODE_PATH"] = str(MODULES)
    if absent := [tool for tool in ("shellcheck", "ruff", "mypy", "eslint", "tsc") if not shutil.which(tool)]:
        sys.exit(f"lint: not installed: {', '.join(absent)}. ./justw lint installs them")
    python, javascript = files("python"), files("javascript")
    ruff = ["--quiet", "--no-cache", f"--config={CONFIG}/ruff.toml"]
    results = {
        "shellcheck": passes(["shellcheck", "--external-sources"], files("shell")),
        "ruff": passes(["ruff", "check", *ruff], python) and passes(["ruff", "format", "--diff", *ruff], python),
        "mypy": passes_mypy(sources(python)),
        "eslint": passes(["eslint", "--max-warnings=0", f"--config={CONFIG}/eslint.config.cjs"], javascript),
        "tsc": passes_tsc(sources(javascript)),
    }
    if failed := [tool for tool, is_clean in results.items() if not is_clean]:
        sys.exit(f"lint: failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
