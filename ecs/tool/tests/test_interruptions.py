"""Ctrl-C, a kill and expired credentials at every call of each command. Repeating the command must finish its work."""

import json

from .fake import AwsError
from .support import DEPLOY, DESTROY, FIRST, NEW, OLD_SNAPSHOT, SECOND, Case


class Interruptions(Case):
    def interrupted_states(self, argv):
        """The distinct states in which a kill or Ctrl-C leaves the account, each with the first call that does."""
        fake, initial, states = self.fake, self.fake.save(), {}
        fake.before = lambda call: states.setdefault(fake.save(), f"kill at call {len(fake.calls)}, {call.name}")
        self.tool(*argv)
        for number, call in enumerate(fake.calls, 1):

            def interrupt(_, number=number):
                if len(fake.calls) == number:
                    raise KeyboardInterrupt

            fake.restore(initial)
            fake.before = interrupt
            self.tool(*argv, code=130, says=["the same command resumes"])
            # Without a cleanup, Ctrl-C leaves the same state as a kill.
            if len(fake.calls) > number:
                states.setdefault(fake.save(), f"Ctrl-C at call {number}, {call.name}")
        fake.before = lambda _: None
        return states

    def check(self, argv, verify):
        for saved, label in self.interrupted_states(argv).items():
            with self.subTest(label):
                self.fake.restore(saved)
                self.tool(*argv)
                verify()

    def test_first_deployment(self):
        def verify():
            self.assert_serving()
            self.assertEqual((len(self.account.databases), len(self.account.file_systems)), (2, 1))
            self.assertEqual(self.ecs.recoveries, [])
            self.assertIn("[groups.", self.account.secret("gcache/prod/groups"))

        self.start(is_deployed=False)
        self.check((*DEPLOY, "Replicas=1", "--groups", self.groups_file()), verify)

    def test_first_deployment_for_an_existing_database(self):
        def verify():
            self.assert_serving()
            self.assertEqual(len(self.account.certificates), 2)

        self.start("existing", is_deployed=False)
        self.check(DEPLOY, verify)

    def test_update_from_an_earlier_release(self):
        def verify():
            self.assert_serving(SECOND)
            self.assertIn("monitoring-bucket", self.account.ssm["/gcache/prod/snapshot-buckets"])

        self.start("legacy")
        self.check(("deploy", "prod", f"Image={SECOND}"), verify)

    def test_deployment_that_recovers_a_cluster(self):
        self.start("existing")
        self.formation.reset("nodes", "DELETE_COMPLETE")
        self.check(DEPLOY, self.assert_serving)

    def test_deployment_with_a_trial(self):
        def verify():
            self.assert_serving()
            self.assertEqual(self.held("nodes")["DatabaseName"], "other")
            self.assertNotIn("trial", self.formation.statuses())

        self.start("existing")
        self.check((*DEPLOY, "DatabaseName=other"), verify)

    def test_destroy(self):
        def verify():
            self.assert_destroyed()
            self.assertEqual(list(self.account.databases), ["gcache-prod"] if kind == "existing" else [])
            self.assertIn("S3 bucket", self.fake.output)
            self.assertIn("EFS file system fs-", self.fake.output)

        for kind in ("new", "existing"):
            self.start(kind)
            self.check(DESTROY, verify)

    def test_rollback(self):
        self.start()
        self.tool("deploy", "prod", f"Image={SECOND}")
        self.check(("rollback", "prod"), lambda: self.assert_serving(FIRST))

    def test_scale(self):
        def verify():
            self.assert_serving()
            self.assertEqual((self.held("nodes")["Cpu"], len(self.ecs.live("spot-nodes"))), ("512", 0))
            self.assertEqual(json.loads((self.fake.folder / "prod.json").read_text())["SpotNodes"], "0")
            self.fake.write_env("prod", NEW)

        self.start()
        self.check(("scale", "prod", "nodes=3", "cpu=512"), verify)

    def test_certs(self):
        def verify():
            bundles = [self.account.secrets[f"gcache/prod/{role}"][-1] for role in ("node", "frontend", "operator")]
            steps = {int(text.split()[1]) for text, _ in bundles}
            self.assertIn(steps, [{3}, {6}])
            tasks = [task for service in ("nodes", "spot-nodes", "frontends") for task in self.ecs.live(service)]
            self.assertTrue(all(task.created >= bundles[-1][1] for task in tasks if task.desired == "RUNNING"))

        self.start("existing")
        self.check(("certs", "prod"), verify)

    def test_recover(self):
        for source, options in (("logs", []), ("snapshot", ["--from", OLD_SNAPSHOT])):

            def verify(source=source):
                self.assert_serving()
                self.assertEqual(self.ecs.recoveries[-1], source)

            self.start("legacy")
            self.ecs.lose_quorum(survivors=1)
            self.check(("recover", "prod", "--yes", *options), verify)

    def test_other_commands_finish_or_name_an_interrupted_recovery(self):
        self.start("existing")
        for saved in self.interrupted_states(("recover", "prod", "--yes", "--from", "latest")):
            self.fake.restore(saved)
            if self.ecs.services["nodes"].desired == 0:
                if self.fake.run(*DEPLOY) != 0:
                    self.assertTrue(self.fake.output.endswith("./justw recover prod\n"), self.fake.output)
                    self.tool("recover", "prod")
                self.assert_serving()

    def test_credentials_that_expire_during_a_wait(self):
        for polled in ("cloudformation describe-stack-events", "ecs describe-services", "logs get-log-events"):
            with self.subTest(polled):

                def expire(_, polled=polled):
                    if len(self.fake.named(polled)) > 2:
                        raise AwsError("ExpiredToken", "The security token included in the request is expired")

                self.start("existing", is_deployed=False)
                self.fake.before = expire
                self.tool(*DEPLOY, code=1, says=["renew your AWS credentials"], never=["warning: could", "is ready"])
                self.fake.before = lambda _: None
                self.tool(*DEPLOY)
                self.assert_serving()
