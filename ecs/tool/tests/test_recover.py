"""The `recover` command, and how it finds snapshots."""

import io
from unittest import mock

from tool import recovery, snapshots

from .support import DEPLOY, DESTROY, OLD_SNAPSHOT, Case

RECOVER = ("recover", "prod")


class Recover(Case):
    def setUp(self):
        self.start()

    def test_without_survivors_it_stops_no_node_and_does_not_prompt(self):
        self.ecs.lose_quorum()
        self.tool(*RECOVER, says=["  recovered", "recovery: complete"], never=['"level"'])
        self.assertEqual(self.fake.named("ecs update-service"), [])
        self.assert_serving()

    def limit_vcpus(self, is_full):
        """Fargate refuses to start a task while `is_full(params)`."""
        refusal = {"tasks": [], "failures": [{"reason": "You've reached the limit on the number of vCPUs"}]}
        self.fake.on("ecs run-task", lambda params: refusal if is_full(params) else self.ecs.run_task(params))

    def test_a_cluster_with_a_quorum_is_left_alone(self):
        for flag in ("--yes", "--dry-run"):
            self.tool(*RECOVER, flag, says=["has a quorum"])
            self.assertEqual([call.name for call in self.fake.mutations()], ["ecs run-task"])
            self.assertEqual(self.started(), ["operator"])

    def test_an_unreadable_snapshot_stops_no_node(self):
        self.ecs.snapshot_error = "error: /data/snapshot is not a snapshot"
        self.tool(*RECOVER, "--from", "latest", "--yes", code=1, says=["is not a snapshot", "no node was stopped"])
        self.assertEqual(self.fake.named("ecs update-service"), [])
        self.assert_serving()

    def test_a_restore_replaces_frontends_only_if_none_follows_the_new_cluster(self):
        for state, expected in (("healthy", []), ("unhealthy", ["frontends"])):
            targets = {"TargetHealthDescriptions": [{"TargetHealth": {"State": state}}]}
            self.fake.on("elbv2 describe-target-health", lambda _, targets=targets: targets)
            self.tool(*RECOVER, "--from", "latest", "--yes")
            updates = self.fake.named("ecs update-service")
            self.assertEqual([each["service"] for each in updates if each.get("forceNewDeployment")], expected)

    def test_a_restore_needs_no_spare_vcpus_for_its_check(self):
        self.limit_vcpus(lambda params: "--dry-run" in str(params))
        self.tool(*RECOVER, "--from", "latest", "--yes", says=["warning: the snapshot was not checked"])
        self.assert_serving()

    def test_without_vcpus_for_an_operator_task_it_names_the_last_step(self):
        self.ecs.lose_quorum()
        self.limit_vcpus(lambda params: params["taskDefinition"].endswith("-operator"))
        self.tool(*RECOVER, code=1, says=["number of vCPUs", "aws ecs stop-task --cluster gcache-prod --task node-"])

    def test_it_needs_no_permission_for_autoscaling(self):
        self.ecs.lose_quorum(survivors=1)
        self.fake.fail("application-autoscaling describe-scalable-targets", "AccessDeniedException", times=None)
        self.tool(*RECOVER, "--yes", says=["warning: autoscaling was not suspended"])
        self.assert_serving()

    def test_survivors_are_stopped_only_after_confirmation(self):
        self.ecs.lose_quorum(survivors=1)
        self.tool(*RECOVER, "--dry-run", code=1, says=["offers to stop all nodes"])
        self.tool(*RECOVER, code=2, says=["pass --yes"])
        with mock.patch("sys.stdin", io.StringIO("no\nprod\n")):
            self.tool(*RECOVER, code=2, says=["not confirmed"])
            self.assertEqual(sum(task.is_protected for task in self.ecs.live()), 1)
            self.tool(*RECOVER)
        self.assert_serving()

    def test_protected_nodes_and_stale_locks_do_not_block_a_restore(self):
        self.ecs.lose_quorum(survivors=4)
        self.ecs.stale_locks = 3
        suspended = []
        spot = self.ecs.services["spot-nodes"]
        self.fake.before = lambda _: spot.desired == 0 and suspended.append(spot.is_suspended)
        self.tool(*RECOVER, "--from", "latest", "--yes")
        self.assertEqual(set(suspended), {True})
        self.assert_serving()

    def test_nodes_restart_after_a_failed_restore(self):
        self.ecs.stale_locks = 10**6
        self.tool(*RECOVER, "--from", "latest", "--yes", code=1, says=["is in use", "until a recovery succeeds"])
        self.assertEqual([self.ecs.services[name].desired for name in ("nodes", "spot-nodes")], [3, 1])
        self.assertFalse(self.ecs.services["spot-nodes"].is_suspended)

    def test_a_failed_download_stops_no_node(self):
        self.ecs.scripts["download"] = (1, ["fatal error"], 0)
        self.tool(*RECOVER, "--from", "latest", "--yes", code=1)
        self.assert_serving()

    def test_without_logs_it_names_the_snapshot_command(self):
        self.ecs.lose_quorum()
        self.fake.before = lambda _: setattr(self.ecs, "has_logs", False)
        with mock.patch.object(type(self.ecs), "schedule"):
            for task in self.ecs.live():
                self.ecs.end(task)
            self.tool(*RECOVER, code=1, says=["./justw recover prod --from latest"])

    def test_the_recovery_task_stays_until_the_nodes_have_joined(self):
        self.ecs.lose_quorum()
        self.ecs.scripts["operator"] = (1, ["no leader"], 0)
        self.tool(*RECOVER, code=1, says=["no leader", "aws ecs stop-task --cluster gcache-prod --task node-"])
        self.ecs.scripts.clear()
        self.tool(*RECOVER, says=["continuing the recovery"])
        self.assertEqual(self.ecs.recoveries, ["logs"])
        self.assert_serving()

    def test_a_failed_poll_does_not_stop_the_recovery_task(self):
        self.ecs.lose_quorum()
        self.fake.fail("logs get-log-events", "ThrottlingException", times=None)
        self.tool(*RECOVER, code=1, says=["the same command resumes"])
        self.fake.failures.clear()
        self.tool(*RECOVER)
        self.assertEqual(self.ecs.recoveries, ["logs"])

    def test_a_recovery_task_that_never_serves_is_replaced_by_the_next_run(self):
        self.ecs.lose_quorum()
        self.ecs.scripts["node"] = (0, [], 1000)
        self.tool(*RECOVER, code=1, says=["did not become healthy"])
        self.ecs.scripts.clear()
        self.tool(*RECOVER)
        self.assert_serving()

    def test_deploy_names_it_when_the_quorum_is_lost(self):
        self.ecs.lose_quorum()
        self.tool(*DEPLOY, code=1, says=["no leader", "./justw recover prod"])

    def test_can_leave(self):
        def members(*roles):
            return [{"name": str(index), "role": role, "status": "up"} for index, role in enumerate(roles)]

        self.assertTrue(recovery.can_leave(members("voter", "voter", "voter", "learner"), "0"))
        self.assertFalse(recovery.can_leave(members("voter", "voter", "voter"), "0"))
        self.assertFalse(recovery.can_leave(members("voter", "learner", "learner", "learner"), "0"))

    def test_a_dry_run_changes_nothing(self):
        self.tool(*RECOVER, "--from", "latest", "--dry-run", says=["plan: stop 4 nodes"])
        self.assertEqual(self.fake.mutations(), [])


class Snapshots(Case):
    def test_choose(self):
        self.start("legacy")
        self.tool(*DEPLOY)
        old, new = self.account.buckets.values()
        new |= {"2026-12-02T031700Z": 0, "latest": 0, "restore/snapshot": 0, "experiments/2027-01-01T000000Z": 0}
        self.assertEqual(snapshots.choose("prod", "latest").key, "2026-12-02T031700Z")
        self.assertIn("monitoring-bucket", snapshots.choose("prod", OLD_SNAPSHOT).bucket)
        for wanted, text in (
            ("yesterday", OLD_SNAPSHOT),
            ("s3://x", "s3://BUCKET/KEY"),
            ("s3://other/-key", "not exist"),
        ):
            self.tool(*RECOVER, "--from", wanted, code=2, says=[text])

    def test_the_latest_copy_outlives_the_dated_ones(self):
        self.start()
        self.account.buckets = {name: {"latest": 0} for name in self.account.buckets}
        self.tool(*RECOVER, "--from", "latest", "--yes", says=["1970-01-01T000000Z"])

    def test_a_snapshot_of_any_bucket_is_copied_first(self):
        self.start()
        self.account.buckets["other"] = {"a b/state": 0}
        self.tool(*RECOVER, "--from", "s3://other/a b/state", "--yes")
        self.assertEqual(self.ecs.recoveries, ["snapshot"])

    def test_an_empty_cluster_on_a_new_file_system_does_not_hide_the_earlier_snapshots(self):
        self.start("existing")
        self.tool("groups", "prod", self.groups_file())
        last = snapshots.choose("prod", "latest")
        self.formation.reset("data", "DELETE_COMPLETE")
        self.tool(*DEPLOY, says=[f"./justw recover prod --from {last.name}"])
        self.assertEqual(snapshots.choose("prod", "latest"), last)

    def test_an_update_saves_the_clusters_groups_in_the_new_bucket(self):
        self.start("legacy")
        self.tool("operator", "prod", "group", "apply", "env:GCACHE_GROUPS")
        self.tool(*DEPLOY, says=["snapshot saved in s3://snapshots-bucket"])

    def test_a_new_environment_of_the_same_name_finds_the_last_snapshot_of_the_old_one(self):
        self.start()
        (bucket,) = self.account.buckets
        self.tool(*DESTROY)
        last = max(set(self.account.buckets[bucket]) - {"latest"})
        self.tool(*DEPLOY)
        self.tool(*RECOVER, "--from", "latest", "--yes", says=[f"from s3://{bucket}/{last}"])
        del self.account.buckets[bucket]
        self.tool(*RECOVER, "--from", "latest", code=2, says=["the newest are: none"])
