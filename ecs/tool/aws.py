"""The AWS command line, and what a person lacks to use it."""

import json
import os
import shutil
import subprocess
import sys

from local import where


class Lacking(Exception):
    """Something is missing that the user can get: exit 2."""


class Failed(Exception):
    """A step failed: exit 1."""


def say(text):
    print(text, flush=True)


def call(*arguments, stdin=None):
    """Runs `aws` with these arguments; what it answers, as JSON gives it."""
    command = ["aws", *arguments, "--output", "json"]
    # Some of its services overlook the variable.
    if elsewhere := os.environ.get("AWS_ENDPOINT_URL"):
        command += ["--endpoint-url", elsewhere]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failed(f"aws {' '.join(arguments[:2])}: {done.stderr.strip()}")
    return json.loads(done.stdout) if done.stdout.strip() else {}


def run_quietly(arguments):
    """Runs `aws` where it speaks to people; what it said."""
    done = subprocess.run(["aws", *arguments], capture_output=True, text=True, check=False)
    said = done.stdout + done.stderr
    if done.returncode != 0:
        raise Failed(f"aws {' '.join(arguments[:2])}: {said.strip()}")
    return said


def find(*arguments):
    """The same; none if what is asked for does not exist."""
    try:
        return call(*arguments)
    except Failed as failed:
        text = str(failed)
        if any(word in text for word in ("does not exist", "NotFound", "not exist", "not found", "can't find")):
            return None
        raise


def region():
    """Where all is done."""
    named = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION")
    if named:
        return named
    asked = subprocess.run(["aws", "configure", "get", "region"], capture_output=True, text=True, check=False)
    return asked.stdout.strip()


def use_local():
    """Has all of this speak to the local ECS, which is an environment like others."""
    found = where.ports()
    if not found:
        raise Lacking(message(["local ECS: start it with './justw ecs-local up'"]))
    os.environ.update(where.environment(found))


def need(*tools):
    """Fails with all that is missing at once: programs, a region, credentials."""
    lacking = [f"{tool}: {HOW[tool]}" for tool in tools if not shutil.which(tool)]
    if not shutil.which("aws"):
        lacking.append(f"aws: {HOW['aws']}")
        raise Lacking(message(lacking))
    if not region():
        lacking.append("region: export AWS_REGION=eu-central-1, or run 'aws configure'")
    else:
        # Version 1 of the command line knows only the latter.
        os.environ["AWS_REGION"] = os.environ["AWS_DEFAULT_REGION"] = region()
        try:
            account = call("sts", "get-caller-identity")["Account"]
            # Programs may read what follows.
            print(f"account {account}, region {region()}", file=sys.stderr, flush=True)
        except Failed as failed:
            lacking.append(f"credentials: run 'aws configure' or 'aws sso login' ({str(failed).splitlines()[-1]})")
    if lacking:
        raise Lacking(message(lacking))


HOW = {
    "aws": "install the AWS CLI, for example with 'pip install awscli'",
    "skopeo": "install skopeo, which copies images ('apt-get install skopeo', 'brew install skopeo')",
}


def message(lacking):
    return "missing prerequisites:\n" + "\n".join(f"  {each}" for each in lacking)


def end(run):
    """Runs `run` and exits as every command of gcache does: 0 done, 1 not done, 2 wrongly asked."""
    try:
        run()
    except Lacking as lacking:
        print(f"deploy: {lacking}", file=sys.stderr)
        sys.exit(2)
    except Failed as failed:
        print(f"deploy: {failed}", file=sys.stderr)
        sys.exit(1)
    except KeyboardInterrupt:
        print("\ndeploy: interrupted; wait for any stack operation in progress to finish, then run the command again", file=sys.stderr)
        sys.exit(130)
