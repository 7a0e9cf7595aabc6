"""Retries and the classification of the CLI's errors."""

import subprocess
import sys
import unittest
from unittest import mock

from local import where
from tool import aws, stacks

from .fake import FakeAws
from .support import DEPLOY, DESTROY, Case

STACK = ("cloudformation", "describe-stacks", "--stack-name", "gcache-prod-data")


class Errors(unittest.TestCase):
    def setUp(self):
        self.fake = self.enterContext(FakeAws())

    def test_find_returns_none_only_for_a_missing_resource(self):
        self.assertIsNone(aws.find(*STACK))
        other_operation = (
            "An error occurred (ResourceNotFoundException) when calling the GetRoleCredentials operation: x"
        )
        for code, message, kind in (
            ("AccessDenied", "role does not exist or is not authorized", aws.Denied),
            ("ValidationError", "Role arn:aws:iam::1:role/x does not exist", aws.Failed),
            ("Throttling", "Rate exceeded, NotFound", aws.Failed),
            ("ExpiredToken", "The security token included in the request is expired", aws.Expired),
            ("", "The config profile (prod) could not be found", aws.Failed),
            ("", "Error loading SSO Token: Token for company does not exist", aws.Expired),
            ("", "Error when retrieving credentials from custom-process: helper: not found", aws.Expired),
            ("", "Unable to locate credentials", aws.Expired),
            ("", other_operation, aws.Expired),
        ):
            with self.subTest(message):
                self.fake.fail("cloudformation describe-stacks", code, message, times=None)
                with self.assertRaises(kind) as raised:
                    aws.find(*STACK)
                self.assertIs(type(raised.exception), kind)

    def test_transient_errors_of_a_read_are_retried(self):
        for code, message in (("Throttling", ""), ("InternalFailure", ""), ("", "Could not connect to the endpoint")):
            self.fake.fail("sts get-caller-identity", code, message, times=aws.ATTEMPTS - 1)
            self.assertIn("Account", aws.call("sts", "get-caller-identity"))

    def test_retries_are_limited(self):
        self.fake.fail("sts get-caller-identity", "Throttling", times=None)
        with self.assertRaises(aws.Failed) as raised:
            aws.call("sts", "get-caller-identity")
        self.assertEqual((raised.exception.code, len(self.fake.calls)), ("Throttling", aws.ATTEMPTS))

    def test_a_write_with_an_unknown_outcome_is_not_repeated(self):
        self.fake.fail("ssm delete-parameter", "", "Read timeout on endpoint URL")
        with self.assertRaises(aws.Failed):
            aws.call("ssm", "delete-parameter", "--name", "name")
        self.assertEqual(len(self.fake.calls), 1)

    def test_a_denied_lookup_is_not_a_missing_stack(self):
        self.fake.fail("cloudformation describe-stacks", "AccessDenied", "Stack does not exist for you")
        with self.assertRaises(aws.Denied):
            stacks.held("prod", "data")

    def test_control_characters_do_not_reach_the_terminal(self):
        aws.say("a\x1b[2Jb\r\nc")
        self.assertEqual(self.fake.output, "a\\x1b[2Jb\\x0d\nc\n")

    def test_timestamps_of_both_cli_versions(self):
        for text in ("1970-01-01T01:00:10.500000+01:00", "1970-01-01T00:00:10.500Z"):
            self.assertEqual(aws.seconds(text), aws.seconds(10.5))


class Process(unittest.TestCase):
    def test_a_hanging_cli_is_a_transient_error(self):
        with mock.patch("subprocess.run", side_effect=subprocess.TimeoutExpired("aws", 1)):
            done = aws.execute(STACK)
        self.assertTrue(aws.may_retry(STACK[1], aws.classify(STACK, done.stderr)))

    def test_the_users_error_format_is_overridden(self):
        with mock.patch.dict("os.environ", AWS_CLI_ERROR_FORMAT="json"), mock.patch("subprocess.run") as run:
            aws.execute(STACK)
        self.assertEqual(run.call_args.kwargs["env"]["AWS_CLI_ERROR_FORMAT"], "legacy")

    def test_the_tool_needs_only_the_standard_library(self):
        code = "import sys, tool.__main__; print(sorted({'local', 'check', 'botocore'} & set(sys.modules)))"
        self.assertEqual(subprocess.check_output([sys.executable, "-c", code], cwd=stacks.ECS, text=True), "[]\n")


class Commands(Case):
    def test_every_call_of_a_deployment_and_a_deletion_may_be_throttled(self):
        def throttle(_):
            if len(self.fake.calls) % 2:
                self.fake.fail(self.fake.calls[-1].name, "ThrottlingException", "Rate exceeded")

        self.start("existing", is_deployed=False)
        self.fake.before = throttle
        self.tool(*DEPLOY, never=["warning: could not"])
        self.assert_serving()
        self.tool(*DESTROY, never=["warning"])
        self.assert_destroyed()

    def test_invalid_arguments_fail_before_any_call(self):
        self.start()
        for argv, text in (
            (["destroy", "--yes", "Prod*"], "invalid environment name"),
            (["scale", "prod", "nodes=²"], "nodes=3 to 12"),
            (["scale", "prod", "nodes=13"], "nodes=3 to 12"),
            (["groups", "prod", self.fake.folder], "cannot read groups file"),
        ):
            self.tool(*argv, code=2, says=[text])
            self.assertEqual(self.fake.calls, [])
        with mock.patch.dict("os.environ", GCACHE_DEPLOY_POLL="nan"):
            self.tool("status", "prod", code=2, says=["GCACHE_DEPLOY_POLL"])

    def test_parameters_may_follow_flags(self):
        self.start()
        self.tool("deploy", "prod", "Cpu=512", "--keep-images", "Memory=1024")
        self.assertEqual((self.held("nodes")["Cpu"], self.held("nodes")["Memory"]), ("512", "1024"))
        for argv in (
            ["deploy", "prod", "--check", "--force=1"],
            ["deploy", "--check", "prod"],
            ["certs", "prod", "a=b"],
        ):
            self.fake.run(*argv)
            self.assertNotIn("dev.json", self.fake.output)
            self.assertEqual(self.fake.mutations(), [])

    def test_exactly_the_launchers_names_are_passed_to_it(self):
        self.start()
        for env in ("local", "local-existing", "local-shop", "locale"):
            with mock.patch.dict("os.environ", AWS_ENDPOINT_URL=""), mock.patch("os.execve") as run:
                run.side_effect = SystemExit
                self.fake.run("status", env)
            is_local = env in ("local", where.EXISTING)
            self.assertEqual((run.called, not self.fake.calls), (is_local, is_local), env)
