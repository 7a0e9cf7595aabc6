"""Checks that environments of earlier releases update in place.

Both versions of the templates are resolved with the same parameters and compared. CloudFormation's resource schemas,
as shipped with cfn-lint, say which property changes replace a resource.
"""

import functools
import json
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from cfnlint.schema import PROVIDER_SCHEMA_MANAGER  # type: ignore

from .resolve import ECS, GIVEN, ORDER, PSEUDO, Stack, environment, resolve

Stacks = dict[str, Stack]

# Stacks are stored data, so the first templates must update in place as well as those of the previous release.
FIRST_RELEASE = "dddd1340d22fa9d28acbfb4b2be67181639b9563"
RELEASES = [FIRST_RELEASE, (ECS.parent / "tests/data/previous-release").read_text().strip()]
PRESETS = ["dev", "small", "large"]

# The zones that `Fn::GetAZs` gave the old subnets, which a deployment may pass explicitly.
ZONES = "us-east-1a,us-east-1b,us-east-1c"

# Stateless resources that a new stack has taken over.
MOVED = {
    f"monitoring.{key}" for key in ("Snapshot", "SnapshotRole", "Schedule", "ScheduleRole", "Download", "DownloadRole")
}


@functools.cache
def released(*arguments: str) -> str:
    """Runs a Git command that reads a release. Exits if the clone lacks it."""
    done = subprocess.run(["git", *arguments], cwd=ECS, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(
            f"cannot read a release: {done.stderr.strip()}\n"
            "This check needs a Git clone with the full history; in a shallow clone, run: git fetch --unshallow"
        )
    return done.stdout


@functools.cache
def deployments(release: str) -> list[tuple[str, Stacks, dict[str, str]]]:
    """Environments of the release: a label, the resolved stacks, and the parameters that the update changes."""
    files = released("ls-tree", "--name-only", release).split()
    sources = {stack: released("show", f"{release}:./{stack}.yaml") for stack in ORDER if f"{stack}.yaml" in files}
    found = [("defaults", resolve(GIVEN, sources)[0], {"Zones": ZONES})]
    for preset in PRESETS:
        stacks, _ = resolve({**json.loads(released("show", f"{release}:./env/{preset}.json")), **GIVEN}, sources)
        found += [(preset, stacks, {}), (f"{preset} with the current preset", stacks, environment(preset))]
    return found


@functools.cache
def create_only(kind: str) -> list[list[str]]:
    """The paths of the properties whose change replaces, or may replace, a resource of this type."""
    schema = PROVIDER_SCHEMA_MANAGER.get_resource_schema(PSEUDO["AWS::Region"], kind).schema
    pointers = schema.get("createOnlyProperties", []) + schema.get("conditionalCreateOnlyProperties", [])
    return [pointer.split("/")[2:] for pointer in pointers]


def lookup(value: Any, path: list[str]) -> Any:
    if not path or value is None:
        return value
    if path[0] == "*":
        return [lookup(each, path[1:]) for each in value]
    return lookup(value.get(path[0]), path[1:])


def resource_changes(name: str, kind: str, old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    for path in create_only(kind):
        if lookup(old, path) != lookup(new, path):
            yield f"{name}: changing {'.'.join(path)} replaces it"
    if kind == "AWS::SecretsManager::Secret" and old != new:
        yield f"{name}: an update can generate a new value for this secret"
    if kind == "AWS::ECS::Service" and old.get("DesiredCount") != new.get("DesiredCount"):
        yield f"{name}: the update changes DesiredCount"


def stack_changes(old: Stack, new: Stack) -> Iterator[str]:
    yield from (f"{old.name}: the parameter {key} is gone" for key in old.values if key not in new.values)
    yield from (f"{old.name}: the output {key} is gone" for key in old.outputs if key not in new.outputs)
    # Every new image replaces the task definitions, and another Egress moves subnets to other route tables.
    replaceable = {"AWS::ECS::TaskDefinition"}
    if old.values.get("Egress") != new.values.get("Egress"):
        replaceable.add("AWS::EC2::SubnetRouteTableAssociation")
    for key, before in old.resources.items():
        name, kind, after = f"{old.name}.{key}", before["Type"], new.resources.get(key)
        if after and after["Type"] == kind:
            if kind not in replaceable:
                yield from resource_changes(name, kind, before["Properties"], after["Properties"])
        # A removed resource follows the policy of the deployed template, so the first snapshot bucket stays.
        elif name not in MOVED and (name, before.get("DeletionPolicy")) != ("monitoring.Snapshots", "Retain"):
            yield f"{name}: is deleted"


def changes(old: Stacks, new: Stacks) -> Iterator[str]:
    exported = next(iter(old.values())).exports
    for export in sorted(new["trial"].imports - exported.keys()):
        yield f"trial: imports {export} before the update has exported it"
    for name, stack in old.items():
        yield from stack_changes(stack, new[name])
        # Stacks are updated in order, so an exporting stack changes while the old importing stack still exists.
        for export in sorted(stack.imports):
            if new[name].exports.get(export) != stack.exports[export]:
                yield f"{name}: the export {export} changes or disappears while this stack imports it"


def check(sources: dict[str, str]) -> list[str]:
    """Returns what would fail, be replaced or be lost in an update from a release to these template texts."""
    found = []
    for release in RELEASES:
        for label, old, changed in deployments(release):
            # A parameter that a deployment omits keeps its deployed value, not the template's default.
            held = {key: value for stack in old.values() for key, value in stack.values.items()}
            new, errors = resolve({**held, **changed}, sources)
            found += [f"update of {label} from {release[:7]}, {each}" for each in errors or changes(old, new)]
    return found
