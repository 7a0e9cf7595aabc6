"""What processes prove themselves by: a bundle for each role, in Secrets Manager. docs/security.md says what is in them."""

import datetime
import pathlib
import subprocess
import tempfile

from . import aws, services
from .aws import Failed, Lacking, say

ROLES = ["node", "frontend", "operator"]

# Whoever has a bundle from its start on, in the order in which tasks are replaced.
SERVICES = ["nodes", "spot-nodes", "frontends"]


def secret(env, role):
    return f"gcache/{env}/{role}"


def moment(told):
    """A time in seconds: version 2 of the command line tells it as text, version 1 as AWS does."""
    return datetime.datetime.fromisoformat(told).timestamp() if isinstance(told, str) else told


def held(env):
    """The bundles as text by their role, and when the last of them was changed."""
    found = {role: aws.call("secretsmanager", "get-secret-value", "--secret-id", secret(env, role)) for role in ROLES}
    return {role: each["SecretString"] for role, each in found.items()}, max(moment(each["CreatedDate"]) for each in found.values())


def keep(env, folder):
    """Puts the bundles in a folder in their secrets."""
    for role in ROLES:
        aws.call("secretsmanager", "put-secret-value", "--secret-id", secret(env, role), "--secret-string", f"file://{folder}/{role}.pem")


def certs(gcache, *arguments):
    """Runs `gcache certs`; what it says."""
    if not pathlib.Path(gcache).exists():
        raise Lacking(f"{gcache} is required to create certificates; build it with './justw release'")
    done = subprocess.run([gcache, "certs", *arguments], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failed(f"gcache certs {arguments[0]}: {done.stderr.strip()}")
    return done.stdout


def fill(env, gcache):
    """Puts bundles in their secrets where there are none yet: one authority for each role, made here."""
    bundles, _ = held(env)
    if all("BEGIN CERTIFICATE" in text for text in bundles.values()):
        return
    say("secrets: creating CAs for nodes, frontends and operators")
    with tempfile.TemporaryDirectory() as folder:
        certs(gcache, "new", "--cluster-name", env, f"{folder}/certs")
        keep(env, f"{folder}/certs")


def is_rotating(bundles):
    """Whether old authorities stand beside new ones."""
    return bundles["node"].count("BEGIN PRIVATE KEY") > 1


def hand_out(env):
    """Replaces tasks that began before the bundles were changed, one service after the other; whether there were any."""
    _, changed_at = held(env)
    late = [each for each in SERVICES if any(moment(task["createdAt"]) < changed_at for task in services.tasks(env, each))]
    for each in late:
        say(f"{each}: replacing tasks to load the new TLS bundles")
        services.replace(env, each)
    return bool(late)


def step(env, gcache):
    """Takes one of the three steps by which authorities are replaced."""
    before, _ = held(env)
    with tempfile.TemporaryDirectory() as folder:

        def write(bundles):
            for role, text in bundles.items():
                pathlib.Path(folder, f"{role}.pem").write_text(text)

        write(before)
        say(certs(gcache, "rotate", folder).splitlines()[0])
        try:
            keep(env, folder)
        except BaseException:
            # All are in the same step, or the next one cannot be taken.
            write(before)
            keep(env, folder)
            raise


def rotate(env, gcache):
    """Replaces the authorities while the cluster serves. After each step all tasks have its bundles, before the next begins."""
    was_late = hand_out(env)
    if was_late and not is_rotating(held(env)[0]):
        say("all tasks now use the current TLS bundles; run the command again to rotate the CAs")
        return
    while True:
        step(env, gcache)
        hand_out(env)
        if not is_rotating(held(env)[0]):
            return
