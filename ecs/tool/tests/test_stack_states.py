"""Every command that changes stacks, from every state that CloudFormation's model lists."""

import botocore.session

from tool import stack_events

from .support import DEPLOY, DESTROY, FIRST, SECOND, Case

STATES = botocore.session.get_session().get_service_model("cloudformation").shape_for("StackStatus").enum


class EveryState(Case):
    def continues(self, *argv, unblockers):
        """The command succeeds, or names one of `unblockers` as the command to run."""
        if self.fake.run(*argv) == 0:
            return True
        named = [each for each in unblockers if f"./justw {' '.join(each[:2])}" in self.fake.output.splitlines()[-1]]
        self.assertEqual(len(named), 1, self.fake.output)
        self.tool(*named[0])
        return False

    def test_deploy(self):
        blocked = []
        for kind in ("cluster", "data", "nodes"):
            for state in STATES:
                with self.subTest(stack=kind, state=state):
                    self.start()
                    self.formation.reset(kind, state)
                    if not self.continues(*DEPLOY, unblockers=[DESTROY]):
                        blocked.append((kind, state))
                        self.tool(*DEPLOY)
                    self.assert_serving()
        # A protected database makes a rollback or a deletion end in DELETE_FAILED or ROLLBACK_FAILED.
        expected = {("data", "DELETE_FAILED"), ("data", "DELETE_IN_PROGRESS")}
        self.assertEqual({each for each in blocked if each[1] != "IMPORT_ROLLBACK_FAILED"}, expected)

    def test_destroy(self):
        for release, kind in (("new", "data"), ("legacy", "data"), ("new", "nodes")):
            for state in STATES:
                with self.subTest(release=release, stack=kind, state=state):
                    self.start(release)
                    self.formation.reset(kind, state)
                    self.tool(*DESTROY)
                    self.assert_destroyed()

    def test_other_commands(self):
        self.start()
        self.tool("deploy", "prod", f"Image={SECOND}")
        saved = self.fake.save()
        unblockers = [DESTROY, ("deploy", "prod", f"Image={SECOND}")]
        commands = (["scale", "prod", "nodes=5"], ["rollback", "prod"], ["certs", "prod"], ["recover", "prod", "--yes"])
        for argv in commands:
            for state in STATES:
                with self.subTest(command=argv[0], state=state):
                    self.fake.restore(saved)
                    self.formation.reset("nodes", state)
                    if argv[0] == "recover" and state in ("DELETE_IN_PROGRESS", "DELETE_FAILED"):
                        self.tool(*argv, code=2, says=["./justw deploy prod"])
                    elif not self.continues(*argv, unblockers=unblockers):
                        self.assertFalse(state.startswith("UPDATE_"), self.fake.output)

    def test_status_and_dry_run_name_an_unstable_state(self):
        self.start()
        self.formation.reset("nodes", "UPDATE_ROLLBACK_FAILED")
        self.tool("status", "prod", says=["gcache-prod-nodes is UPDATE_ROLLBACK_FAILED", FIRST])
        self.tool(*DEPLOY, "--dry-run", says=["nodes: is UPDATE_ROLLBACK_FAILED"])


class Stuck(Case):
    def test_a_rollback_that_fails_again_names_the_resources_to_skip(self):
        self.start()
        self.formation.reset("nodes", "UPDATE_ROLLBACK_FAILED")
        self.formation.faults["nodes", "UPDATE_ROLLBACK_IN_PROGRESS"] = "service was deleted"
        command = (
            "aws cloudformation continue-update-rollback --stack-name gcache-prod-nodes --resources-to-skip Voters\n"
        )
        self.tool(*DEPLOY, code=1, says=["Voters: service was deleted", command])

    def test_a_deletion_that_fails_names_the_cause_and_the_resources_to_retain(self):
        self.start()
        self.formation.faults["network", "DELETE_IN_PROGRESS"] = "has dependencies"
        command = "aws cloudformation delete-stack --stack-name gcache-prod-network --retain-resources Vpc\n"
        self.tool(*DESTROY, code=1, says=["Vpc: has dependencies", command])
        self.formation.faults.clear()
        self.tool(*DESTROY)
        self.assert_destroyed()

    def test_an_operation_may_take_hours_but_not_forever(self):
        self.start()
        self.formation.reset("data", "UPDATE_IN_PROGRESS")
        self.formation.stalled = stack_events.OPERATION_TIMEOUT // 10 + 400
        self.tool(*DEPLOY, code=1, says=["still UPDATE_IN_PROGRESS", "cancel-update-stack"])
        self.tool(*DEPLOY)

    def test_the_previous_status_is_not_taken_for_the_result(self):
        self.start()
        old = self.formation.describe_stacks({"StackName": "gcache-prod-nodes"})
        replies = [old, old]
        self.fake.on(
            "cloudformation describe-stacks",
            lambda params: (
                replies.pop() if replies and "arn:" in params["StackName"] else self.formation.describe_stacks(params)
            ),
        )
        self.formation.faults["nodes", "UPDATE_IN_PROGRESS"] = "no capacity"
        self.tool("scale", "prod", "cpu=512", code=1, says=["Voters: no capacity"])

    def test_empty_pages_of_events(self):
        def describe(params):
            if "NextToken" not in params:
                return {"StackEvents": [], "NextToken": str(len(self.formation.require(params).events))}
            return self.formation.describe_stack_events(params)

        self.start()
        self.fake.on("cloudformation describe-stack-events", describe)
        self.formation.faults["nodes", "UPDATE_IN_PROGRESS"] = "no capacity"
        self.tool("scale", "prod", "cpu=512", code=1, says=["Voters: no capacity"])

    def test_a_rollback_during_a_failing_upgrade_returns_to_the_last_good_image(self):
        self.start()
        self.tool("deploy", "prod", f"Image={SECOND}")
        stack = self.formation.reset("nodes", "UPDATE_IN_PROGRESS")
        stack.values = stack.values | {"Image": "broken"}
        self.tool("rollback", "prod", says=["the earlier operation ended in UPDATE_ROLLBACK_COMPLETE"])
        self.assert_serving(SECOND)
