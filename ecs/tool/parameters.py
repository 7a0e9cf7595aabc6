"""An environment's parameters: what the templates declare, its file, and the command line."""

import codecs
import dataclasses
import difflib
import functools
import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from .aws import Failed, Lacking, say

ECS = Path(__file__).resolve().parent.parent

MAX_FILE_BYTES = 1 << 20

# Parameters whose value is a comma-separated list.
LISTS = {"ExistingPrivateSubnets", "ExistingPublicSubnets", "Zones", "DatabaseReplicaEndpoints"}

# A quoted or plain YAML scalar, and one `Key: value` of a parameter's declaration.
SCALAR = r""""(?:[^"\\]|\\.)*"|'(?:[^']|'')*'|[^\s,\[\]{}#][^,\]}\n#]*"""
ATTRIBUTE = re.compile(rf"(\w+): +(\[[^\]]*\]|{SCALAR})|#.*")

Values = dict[str, str]


@dataclasses.dataclass(frozen=True)
class Parameter:
    """A parameter's declaration. `default` is None if a value is required."""

    default: str | None = None
    is_number: bool = False
    allowed: tuple[str, ...] = ()
    pattern: str | None = None
    constraint: str = ""
    limits: Mapping[str, int] = dataclasses.field(default_factory=dict)
    is_set_by_deploy: bool = False


# Parameters that the tool reads and no template declares.
TOOL_PARAMETERS = {
    "Monitoring": Parameter("true", allowed=("true", "false")),
    "DatabaseCaFile": Parameter(""),
}


def unquote(scalar: str) -> str:
    if scalar.startswith('"'):
        return str(json.loads(scalar))
    return scalar[1:-1].replace("''", "'") if scalar.startswith("'") else scalar.strip()


@functools.cache
def of(stack: str) -> dict[str, Parameter]:
    """The parameters that a template declares. Reads only the YAML that our templates use, to need no package."""
    block = re.search(r"^Parameters:\n((?:[ #].*\n|\n)*)", (ECS / f"{stack}.yaml").read_text("utf-8"), re.M)
    found = {}
    for name, text in re.findall(r"^  (\w+):(.*\n(?:   .*\n)*)", block[1] if block else "", re.M):
        raw = dict(ATTRIBUTE.findall(text))
        found[name] = Parameter(
            default=unquote(raw["Default"]) if "Default" in raw else None,
            is_number=unquote(raw["Type"]) == "Number",
            allowed=tuple(map(unquote, re.findall(SCALAR, raw.get("AllowedValues", "")))),
            pattern=unquote(raw["AllowedPattern"]) if "AllowedPattern" in raw else None,
            constraint=unquote(raw.get("ConstraintDescription", "")),
            limits={key: int(value) for key, value in raw.items() if key.startswith(("Min", "Max"))},
            is_set_by_deploy="set by deploy" in raw.get("Description", "").lower(),
        )
    return found


def declarations() -> list[tuple[str, Parameter]]:
    """Every declaration by its name. Several templates can declare one name."""
    stacks = sorted(file.stem for file in ECS.glob("*.yaml"))
    return [each for stack in stacks for each in of(stack).items()] + list(TOOL_PARAMETERS.items())


def split(value: str) -> list[str]:
    """The items of a list, separated by commas or white space."""
    return value.replace(",", " ").split()


def path(env: str) -> Path:
    """The environment's file, in GCACHE_ENV_DIR or else in ecs/env."""
    if not re.fullmatch(r"[a-z][a-z0-9-]{0,15}", env):
        raise Lacking(
            f"invalid environment name {env!r}; "
            "expected 1 to 16 lowercase letters, digits or hyphens, starting with a letter"
        )
    return Path(os.environ.get("GCACHE_ENV_DIR") or ECS / "env") / f"{env}.json"


def read_bytes(file: Path, what: str) -> bytes:
    """Reads a file that the user named. Raises Lacking, in which `what` describes the file."""
    try:
        with file.open("rb") as stream:
            data = stream.read(MAX_FILE_BYTES + 1)
    except FileNotFoundError:
        raise Lacking(f"{what} {file} not found") from None
    except (OSError, ValueError) as error:
        raise Lacking(f"cannot read {what} {file}: {getattr(error, 'strerror', error)}") from None
    if len(data) > MAX_FILE_BYTES:
        raise Lacking(f"{what} {file} is larger than {MAX_FILE_BYTES} bytes; check the path")
    return data


def decode(data: bytes, name: str) -> str:
    """Decodes UTF-8 or UTF-16, with or without a byte order mark, and drops a final DOS end-of-file mark."""
    try:
        return data.decode(json.detect_encoding(data)).rstrip("\x1a")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise Lacking(f"{name}, line {line}: invalid UTF-8; save the file as UTF-8") from None


def read(file: Path) -> dict[str, Any]:
    """The file's JSON object, with its values as written."""

    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        names = [name.strip() for name, _ in pairs]
        if repeated := sorted({name for name in names if names.count(name) > 1}):
            raise Lacking(f"{file} sets {', '.join(map(repr, repeated))} more than once; keep one value")
        return {name.strip(): value for name, value in pairs}

    if not file.exists():
        raise Lacking(f"environment file {file} not found; copy ecs/env/existing.json, small.json or large.json")
    text = decode(read_bytes(file, "environment file"), str(file))
    if not text.strip():
        raise Lacking(f"environment file {file} is empty; copy ecs/env/existing.json, small.json or large.json")
    try:
        content = json.loads(text, object_pairs_hook=unique)
    except json.JSONDecodeError as error:
        raise Lacking(
            f"{file}, line {error.lineno}, column {error.colno}: invalid JSON ({error.msg}); "
            "use straight double quotes, and no comments or trailing commas"
        ) from None
    except (ValueError, RecursionError):
        raise Lacking(f"{file} has a number that is too long or nesting that is too deep") from None
    if not isinstance(content, dict):
        raise Lacking(f'{file} must hold one JSON object, such as {{"Cpu": "1024", "Memory": "2048"}}')
    return content


def as_text(name: str, value: Any) -> str | None:
    """A JSON value as CloudFormation takes it, or None if the parameter cannot have such a value."""
    if isinstance(value, list) and name in LISTS and all(isinstance(item, str) for item in value):
        value = ",".join(value)
    if isinstance(value, list | dict):
        return None
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    text = "" if value is None else value.strip() if isinstance(value, str) else json.dumps(value)
    return ",".join(split(text)) if name in LISTS else text


def unknown(name: str, known: Iterable[str]) -> str:
    by_case = {each.lower(): each for each in known}
    similar = difflib.get_close_matches(name.lower(), by_case, n=1)
    remedy = f"did you mean {by_case[similar[0]]}?" if similar else "docs/reference/aws-parameters.md lists them all"
    return f"unknown parameter {name!r}; {remedy}"


def load(env: str, given: Iterable[str]) -> Values:
    """The values in the environment's file, overridden by the PARAMETER=VALUE words in `given`, and Env.

    Raises Lacking with every unknown name and unusable JSON value. The preflight checks the values themselves.
    """
    file, known = path(env), dict(declarations())
    entries = [(f"{file}: ", name, value) for name, value in read(file).items()]
    problems = []
    for word in given:
        name, has_value, value = word.partition("=")
        if has_value:
            entries.append(("", name.strip(), value))
        else:
            problems.append(f"invalid parameter {word!r}; expected PARAMETER=VALUE, with no spaces in a list")
    values = {}
    for source, name, value in entries:
        text = as_text(name, value)
        if name not in known:
            problems.append(source + unknown(name, known))
        elif text is None:
            expected = "a list of strings" if name in LISTS else "a string, a number, true or false"
            problems.append(f"{source}{name} must be {expected}")
        elif name == "Env" and not source and text != env:
            problems.append(f"Env={text!r} differs from the environment's name, {env}; remove it")
        else:
            values[name] = text.lower() if text.lower() in known[name].allowed else text
    if problems:
        raise Lacking("\n  ".join(["invalid parameters:", *problems]))
    return {**values, "Env": env}


def keep(env: str, values: Mapping[str, str]) -> None:
    """Writes `values` to the environment's file, atomically and as UTF-8. Its other values stay as they are."""
    file = path(env).resolve()
    text = json.dumps({**read(file), **values}, indent=2) + "\n"
    original = file.read_bytes()
    encoding = "utf-8-sig" if original.startswith(codecs.BOM_UTF8) else "utf-8"
    try:
        with tempfile.TemporaryDirectory(dir=file.parent, prefix=".") as folder:
            new = Path(folder, file.name)
            new.write_text(text, encoding, newline="\r\n" if b"\r" in original else "\n")
            shutil.copymode(file, new)
            new.replace(file)
    except OSError as error:
        raise Failed(
            f"cannot update {file}: {error.strerror}; add {json.dumps(values)} to it, "
            "or the next deployment undoes this change"
        ) from None
    say(f"updated {file.relative_to(ECS.parent) if file.is_relative_to(ECS.parent) else file}; commit this change")
