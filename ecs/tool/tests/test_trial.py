"""`deploy` tries changed database settings before it changes anything that the nodes depend on."""

import copy

from tool import database, verification

from .fake.resources import USER_GROUP
from .support import DEPLOY, DESTROY, EXISTING, SECOND, USER_SECRET, Case

HOST = EXISTING["DatabaseEndpoint"]
REFUSED = 'not checked: postgres://db/shop: PostgreSQL: database "shpo" does not exist (3D000)'
NO_LOGIN = [("a", "warning", REFUSED), ("b", "warning", REFUSED)]


class Trial(Case):
    def state(self):
        live = [each for each in self.formation.stacks if each.status != "DELETE_COMPLETE"]
        tasks = [task.id for task in self.ecs.live()]
        return copy.deepcopy([{each.name: each.values for each in live}, self.account.secrets, self.account.ssm, tasks])

    def ca_file(self):
        file = self.fake.folder / "ca.pem"
        file.write_text(database.PEM_CERTIFICATE.search(database.RDS_BUNDLE.read_text())[0])
        return file

    def trial_values(self):
        return next(each.values for each in reversed(self.formation.stacks) if each.kind == "trial")

    def stored(self, name):
        """What the last command wrote to a secret of the trial."""
        written = self.fake.named("secretsmanager put-secret-value")
        return [each["SecretString"] for each in written if each["SecretId"].startswith(f"trial-{name}")]

    def assert_refused(self, *arguments, says=()):
        before = self.state()
        self.tool("deploy", "prod", f"Image={SECOND}", *arguments, code=1, says=["nothing was changed", *says])
        self.assertEqual(self.state(), before)

    def test_a_wrong_setting_changes_nothing_and_is_not_kept(self):
        for kind, change in (
            ("existing", "DatabaseName=shpo"),
            ("existing", f"DatabaseEndpoint=other.{HOST.partition('.')[2]}"),
            ("existing", "DatabasePort=5433"),
            ("existing", "DatabaseSslMode=disable"),
            ("existing", f"DatabaseSecretArn={USER_SECRET}2"),
            ("existing", f"DatabaseReplicaEndpoints=r{HOST}"),
            ("existing", "DatabaseCaFile={}"),
            ("new", "DatabaseCaFile={}"),
            ("legacy", "DatabaseCaFile={}"),
        ):
            with self.subTest(kind=kind, change=change):
                self.start(kind)
                self.account.put_secret(f"{USER_SECRET}2", '{"username": "a", "password": "b"}')
                self.ecs.trial_findings = NO_LOGIN
                says = [change.partition("=")[0], '"shpo" does not exist', "check DatabaseName"]
                self.assert_refused(change.format(self.ca_file()), "Monitoring=false", says=says)
                self.tool(*DEPLOY, never=["trial"])

    def test_a_new_value_of_the_secret_is_tried(self):
        self.start("existing")
        self.tool(*DEPLOY, f"DatabaseReplicaEndpoints=r{HOST}")
        self.assertIn(f"r{HOST}", self.trial_values()["ReplicaUrls"])
        self.fake.write_env("prod", EXISTING | {"DatabaseReplicaEndpoints": f"r{HOST}"})
        self.account.advance(60)
        self.account.put_secret(USER_SECRET, '{"username": "shop_reader", "password": "wrong"}')
        self.ecs.trial_findings = [(None, "warning", "not checked: postgres://db: password authentication failed")]
        self.assert_refused(says=["holds the role's password"])
        self.ecs.trial_findings = []
        self.tool("deploy", "prod", f"Image={SECOND}", says=["the changed settings work"])
        # A replica that is down must not block an upgrade after each rotation.
        self.assertEqual(self.trial_values()["ReplicaUrls"], "")
        self.tool("deploy", "prod", f"Image={SECOND}", never=["trial"])

    def test_working_settings_are_deployed(self):
        self.start("existing")
        self.tool("deploy", "prod", f"Image={SECOND}", "DatabaseName=other", f"DatabaseCaFile={self.ca_file()}")
        self.assert_serving(SECOND)
        self.assertEqual(self.started()[0], "trial")
        network = self.fake.named("ecs run-task")[0]["networkConfiguration"]["awsvpcConfiguration"]
        self.assertEqual(network["securityGroups"], ["sg-nodes"])
        for name, value in self.trial_values().items():
            self.assertEqual(value, self.held("nodes").get(name, ""), name)
        self.assertEqual(self.stored("Ca"), [self.account.secret("gcache/prod/database-ca")])
        self.assertEqual(self.stored("Groups"), [verification.PROBE])
        self.assertNotIn("trial", self.formation.statuses())

        self.tool(*DEPLOY, "DatabaseName=third")
        self.assertEqual(self.stored("Ca"), [self.account.secret("gcache/prod/database-ca")])

    def test_other_changes_and_a_dry_run_start_no_trial(self):
        for kind, change in (("existing", "Cpu=512"), ("new", "Replicas=3"), ("legacy", "Cpu=512")):
            self.start(kind)
            self.tool("deploy", "prod", f"Image={SECOND}", change, never=["trial"])
        self.start("existing")
        self.tool(*DEPLOY, "DatabaseName=other", "--dry-run", says=["would first try the change of DatabaseName"])
        self.assertNotIn("trial", self.formation.statuses())

    def test_the_trial_adds_an_ingress_rule_only_if_the_deployed_one_differs(self):
        self.start("existing")
        for change, group in (("DatabaseName=other", ""), ("DatabasePort=5433", USER_GROUP)):
            self.tool(*DEPLOY, change)
            self.assertEqual(self.trial_values()["DatabaseSecurityGroupId"], group)

    def test_a_database_or_role_that_cannot_serve_the_groups_is_refused(self):
        self.start("existing")
        file = self.groups_file()
        self.tool("groups", "prod", file)
        self.ecs.trial_findings = [("a", "error", 'relation "scores" does not exist')]
        self.assert_refused("DatabaseName=postgres", says=['group a: relation "scores"', "reader-sql prod"])
        self.assertEqual(self.stored("Groups"), [file.read_text()])
        file.write_text('[groups.other]\ntable = "other"\n')
        self.assert_refused("DatabaseName=postgres", "--groups", file)
        self.assertEqual(self.stored("Groups"), [file.read_text()])

    def test_only_a_replica_that_is_configured_wrongly_is_refused(self):
        self.start("existing")
        text = "read replica r is not in use: Connection refused"
        self.ecs.trial_findings = [(None, "warning", text)]
        self.assert_refused(f"DatabaseReplicaEndpoints=r{HOST}", says=[text, "DatabaseReplicaEndpoints"])
        self.ecs.trial_findings = [
            (None, "warning", "read replica r is not in use: replication lag exceeds 5s (origin.max_replica_lag)"),
            (None, "warning", "read replica s is not in use: Aurora replicas are not supported"),
            ("b", "warning", "not checked: postgres://db/shop: the origin did not respond in time"),
        ]
        self.tool(*DEPLOY, f"DatabaseReplicaEndpoints=r{HOST}")

    def test_a_trial_without_a_result_stops_the_deployment(self):
        self.start("existing")
        self.ecs.scripts["trial"] = (2, ["error: origin.url: no certificate"], 1)
        self.assert_refused("DatabaseName=other", says=["origin.url: no certificate"])
        self.formation.faults["trial", "CREATE_IN_PROGRESS"] = "rule limit exceeded"
        self.assert_refused("DatabaseName=other", says=["rule limit exceeded"])

    def interrupt_trial(self):
        def interrupt(call):
            if call.name == "ecs run-task":
                raise KeyboardInterrupt

        self.start("existing")
        self.fake.before = interrupt
        self.account.groups.append({"GroupId": "sg-0b", "VpcId": self.account.groups[0]["VpcId"]})
        self.fake.on("ec2 describe-security-groups", lambda _: {"SecurityGroups": self.account.groups})
        self.tool(*DEPLOY, "DatabaseName=other", "DatabaseSecurityGroupId=sg-0b", code=130)
        self.fake.before = lambda _: None
        self.assertIn("trial", self.formation.statuses())

    def test_deploy_and_destroy_delete_an_interrupted_trial(self):
        self.interrupt_trial()
        self.tool(*DEPLOY)
        self.assertNotIn("trial", self.formation.statuses())
        self.interrupt_trial()
        self.account.groups[1]["IpPermissions"] = [{"UserIdGroupPairs": [{"GroupId": "sg-nodes"}]}]
        self.tool(*DESTROY)
        self.assert_destroyed()

    def test_another_owner_s_stack_of_that_name_is_left_alone(self):
        self.interrupt_trial()
        self.formation.find("gcache-prod-trial").values = {}
        self.tool(*DEPLOY)
        self.tool(*DEPLOY, "DatabaseName=other", code=2, says=["did not create the stack gcache-prod-trial"])
        self.tool(*DESTROY)
        self.assertIn("trial", self.formation.statuses())
