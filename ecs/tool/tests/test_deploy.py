"""The `deploy` and `groups` commands, for new and existing databases and for environments of earlier releases."""

import json
import unittest

from tool import deployment, monitoring, services

from .fake.resources import NLB_NAME
from .support import BROKEN, DEPLOY, DESTROY, FIRST, OLD_SNAPSHOT, SECOND, Case

PRIVATE_NLB = ["redis-cli --tls --cacert ca.pem -h redis.gcache-prod.internal -p 9379"]
PRIVATE_NLB += [f"redis-us-east-1{zone}.gcache-prod.internal:9379" for zone in "abc"]


class Decisions(unittest.TestCase):
    def test_a_deployment_starts_exactly_one_extra_task(self):
        for count in range(1, 100):
            self.assertEqual(count * services.one_more(count) // 100, count + 1, count)
        self.assertEqual(services.one_more(0), 200)

    def test_data_steps(self):
        for held, wanted, steps in (
            ({}, "2", ["false 0", "true 0", "true 1", "true 2"]),
            ({"Replicas": "1"}, "3", ["true 1", "true 2", "true 3"]),
            ({"Replicas": "3"}, "1", ["true 1"]),
            ({"Replicas": "0", "DatabaseProtection": "false"}, "0", ["true 0"]),
        ):
            found = deployment.data_steps(held, {"Replicas": wanted})
            self.assertEqual([f"{each['DatabaseProtection']} {each['Replicas']}" for each in found], steps)

    def test_monitoring_keeps_its_image_only_while_its_files_and_template_are_known_to_be_the_same(self):
        held = {"Image": "old", "MonitoringDigest": "ft"}
        for files, template, image in (("f", "t", "old"), ("g", "t", "new"), ("f", "u", "new"), ("", "t", "new")):
            self.assertEqual(monitoring.choose("new", files, template, held)["Image"], image)
        self.assertEqual(monitoring.choose("new", "", "t", {**held, "MonitoringDigest": ""})["Image"], "new")


class NewDatabase(Case):
    def test_first_deployment(self):
        self.start(is_deployed=False)
        self.account.roles_exist = False
        self.tool(*DEPLOY, "--groups", self.groups_file(), says=["Voters CREATE_COMPLETE", "https://cache.example.com"])
        self.assert_serving()
        self.assertEqual(self.started(), ["database-role", "operator", "operator", "snapshot"])
        self.assertEqual(len(self.account.databases), 3)
        self.assertTrue(self.account.roles_exist)

    def test_the_printed_request_has_no_token_in_its_arguments(self):
        self.start()
        request = 'echo "Authorization: Bearer $TOKEN" | curl -H @- https://cache.example.com/v1/GROUP/KEY'
        self.tool(*DEPLOY, says=["--secret-id gcache/prod/token", request])

    def test_repeating_it_changes_no_stack(self):
        self.start()
        self.tool(*DEPLOY, says=["nodes: no change"])
        self.assertEqual(self.fake.named("cloudformation execute-change-set"), [])
        self.assertEqual(self.formation.change_sets, {})

    def test_logical_replication_needs_a_reboot_only_of_a_running_database(self):
        self.start(is_deployed=False)
        self.tool(*DEPLOY, "LogicalReplication=true", never=["reboot"])
        self.assertEqual(self.held("data")["LogicalReplication"], "true")

        self.start()
        self.account.databases["other"] = {"DBParameterGroups": [{"ParameterApplyStatus": "pending-reboot"}]}
        self.tool(*DEPLOY, never=["reboot"])
        commands = [f"reboot-db-instance --db-instance-identifier gcache-prod{name}\n" for name in ("", "-replica-1")]
        self.tool(*DEPLOY, "LogicalReplication=true", says=["requires a reboot", *commands], never=["identifier other"])
        self.tool(*DEPLOY, says=commands)
        self.assertEqual(self.fake.named("rds reboot-db-instance"), [])

        self.start("existing")
        self.tool(*DEPLOY, "LogicalReplication=true", code=2, says=["applies only to a new database"])

    def test_the_nlb_is_added_kept_and_removed_in_the_frontends_stack_alone(self):
        self.start("existing")
        self.tool(*DEPLOY, never=["redis-cli"])
        zonal = [f"us-east-1{zone}.{NLB_NAME}:9379" for zone in "abc"]
        self.tool(*DEPLOY, "Resp=tls", "--dry-run", says=["cluster: no change"], never=["frontends: no change"])
        self.tool(*DEPLOY, "Resp=tls", says=PRIVATE_NLB, never=[NLB_NAME, "RespCertificateArn"])
        self.assertEqual(len(self.fake.named("cloudformation execute-change-set")), 1)
        self.assertEqual(self.held("frontends")["CertificateArn"], self.held("cluster")["CertificateArn"])
        self.tool(*DEPLOY, says=["frontends: no change", *PRIVATE_NLB])
        self.tool(*DEPLOY, "Resp=tcp", says=[f"redis-cli -h {NLB_NAME}", *zonal])
        self.tool(*DEPLOY, "Resp=off", says=["warning: Resp=off deletes the NLB"], never=["redis-cli"])

    def test_the_private_names_are_not_offered_with_the_user_s_certificate(self):
        self.start()
        self.tool(*DEPLOY, "Resp=tls", "FrontendsMin=3", says=[f"--tls -h {NLB_NAME}"], never=[".internal"])

    def test_an_earlier_private_certificate_stays_until_the_user_selects_its_successor(self):
        self.start("existing")
        self.account.alternative_names.clear()
        first, ca = self.held("cluster")["CertificateArn"], self.account.ssm["/gcache/prod/client-ca"]
        self.tool(*DEPLOY, never=["importing"])
        self.tool(*DEPLOY, "Resp=tls", says=[f"--cacert ca.pem -h {NLB_NAME}"], never=["redis-us-east"])
        second = list(self.account.certificates)[-1]
        self.tool(*DEPLOY, says=[f"RespCertificateArn={second}"], never=["importing"])
        self.assertEqual(self.held("frontends")["RespCertificateArn"], "")
        self.tool("client-ca", "prod", says=[f"{ca}authority of redis."])
        self.tool(*DEPLOY, f"RespCertificateArn={second}", says=PRIVATE_NLB, never=[NLB_NAME])
        self.assertEqual([self.held(stack)["CertificateArn"] for stack in ("cluster", "frontends")], [first] * 2)
        self.tool(*DESTROY)
        self.assert_destroyed()

    def test_a_zone_of_the_nlb_without_a_healthy_frontend_fails_the_deployment(self):
        self.start("existing")
        a, b, _ = self.ecs.nlb_targets
        for targets, state in (([a, b, b], "no frontend"), ([a, b, ("us-east-1c", "initial")], "initial")):
            self.ecs.nlb_targets = targets
            self.tool(*DEPLOY, "Resp=tcp", code=1, says=[f"us-east-1c: {state}"], never=["is ready", "us-east-1b:"])

        def become_healthy(_):
            if len(self.fake.named("elbv2 describe-target-health")) > 5:
                self.ecs.nlb_targets[2] = ("us-east-1c", "healthy")

        self.fake.before = become_healthy
        self.tool(*DEPLOY, says=["is ready"])

    def test_check_and_dry_run_change_nothing(self):
        for is_deployed, says in (
            (False, ["nodes: would be created"]),
            (True, ["data: no change", "frontends: modify"]),
        ):
            self.start(is_deployed=is_deployed)
            self.tool(*DEPLOY, "--check")
            self.assertEqual(self.fake.mutations(), [])
            self.tool(*DEPLOY, "FrontendsMax=9", "--dry-run", says=says)
            self.assertTrue(all(call.name.endswith("-change-set") for call in self.fake.mutations()))
            self.assertEqual(self.fake.named("cloudformation execute-change-set"), [])

    def test_a_release_with_the_same_monitoring_files_keeps_the_monitoring_task(self):
        self.start()
        (self.fake.folder / "gcache.tar").touch()
        gcache = self.fake.folder / "gcache"
        held = []
        for release, rules in (("one", "a"), ("two", "a"), ("three", "b")):
            gcache.write_text(f'#!/bin/sh\necho "$2 {rules}" > "$2/rules"\n')
            gcache.chmod(0o700)
            (self.fake.folder / "id").write_text(release)
            self.tool("--image", self.fake.folder, "--gcache", gcache, "deploy", "prod")
            self.tool("deploy", "prod", "--keep-images")
            held.append(self.held("monitoring")["Image"] == self.held("nodes")["Image"])
        self.assertEqual(held, [True, False, True])

    def test_monitoring_is_optional_and_snapshots_do_not_depend_on_it(self):
        self.start()
        self.tool(*DEPLOY, "Monitoring=false", never=["Grafana  "])
        self.tool(*DEPLOY)
        self.assertNotIn("monitoring", self.formation.statuses())
        self.tool("snapshot", "prod", says=["s3://snapshots-bucket"])

    def test_a_change_that_would_replace_the_database_is_refused(self):
        self.start()
        change = {"Action": "Modify", "LogicalResourceId": "Primary", "ResourceType": "AWS::RDS::DBInstance"}
        replacing = {"Status": "CREATE_COMPLETE", "Changes": [{"ResourceChange": change | {"Replacement": "True"}}]}
        describe = self.formation.describe_change_set
        self.fake.on(
            "cloudformation describe-change-set",
            lambda params: replacing if params["ChangeSetName"].endswith("/data") else describe(params),
        )
        self.tool(*DEPLOY, code=1, says=["would discard the data in Primary"])
        self.assertEqual(self.fake.named("cloudformation execute-change-set"), [])

    def test_a_failed_creation_of_the_data_stack_rolls_back(self):
        self.start(is_deployed=False)
        self.formation.faults["data", "CREATE_IN_PROGRESS"] = "no capacity"
        self.tool(*DEPLOY, code=1, says=["ended in ROLLBACK_COMPLETE", "no capacity"])
        self.formation.faults.clear()
        self.tool(*DEPLOY)
        self.assert_serving()

    def test_nodes_that_were_stopped_after_bootstrapping_are_recovered(self):
        self.start(is_deployed=False)
        self.formation.faults["nodes", "UPDATE_IN_PROGRESS"] = "no Spot capacity"
        self.tool(*DEPLOY, code=1, says=["no Spot capacity"])
        self.assertEqual((self.ecs.has_logs, self.ecs.has_quorum), (True, False))
        self.formation.faults.clear()
        self.tool(*DEPLOY)
        self.assert_serving()
        self.assertEqual(self.ecs.recoveries, ["logs"])

    def test_a_protected_node_that_outlived_the_rollback_does_not_prevent_that_recovery(self):
        self.start(is_deployed=False)
        self.formation.faults["nodes", "UPDATE_IN_PROGRESS"] = "no Spot capacity"
        self.tool(*DEPLOY, code=1)
        self.formation.faults.clear()
        self.ecs.add("node", service="nodes", status="RUNNING", is_healthy=True, is_protected=True)
        self.tool(*DEPLOY)
        self.assert_serving()

    def test_a_deleted_nodes_stack_is_recovered(self):
        self.start()
        self.formation.reset("nodes", "DELETE_COMPLETE")
        self.ecs.stale_locks = 2
        self.tool(*DEPLOY)
        self.assert_serving()
        self.assertEqual(self.ecs.recoveries, ["logs"])

    def test_a_failure_shows_only_its_own_cause_with_the_stopped_tasks(self):
        self.start()
        for attempt in range(4):
            self.formation.faults["nodes", "UPDATE_IN_PROGRESS"] = f"old failure {attempt}"
            self.tool(*DEPLOY, "Cpu=512", code=1)
        self.formation.faults.clear()
        self.tool("deploy", "prod", f"Image={BROKEN}", code=1, never=["old failure"])
        report = self.fake.output.partition("deploy: stack gcache-prod-nodes ended in UPDATE_ROLLBACK_COMPLETE")[2]
        for text in (
            "Circuit Breaker",
            "tasks failed to start",
            "CannotPullContainerError",
            "last words",
            "run the same",
        ):
            self.assertIn(text, report)
        for text in ("cancelled", "Scaling activity"):
            self.assertNotIn(text, report)
        self.assert_serving()

    def test_unhealthy_targets_fail_the_deployment(self):
        self.start()
        health = {"State": "unhealthy", "Description": "Request timed out"}
        self.fake.on("elbv2 describe-target-health", {"TargetHealthDescriptions": [{"TargetHealth": health}]})
        self.tool(*DEPLOY, code=1, says=["Request timed out", "./justw status prod"], never=["is ready"])

    def test_groups_grants_applies_and_takes_a_snapshot(self):
        self.start()
        self.tool("groups", "prod", self.groups_file(), never=["GRANT"])
        self.assertEqual(self.started(), ["database-role", "operator", "snapshot"])
        self.assertIn("[groups.scores]", self.account.secret("gcache/prod/groups"))


class ExistingDatabase(Case):
    def test_first_deployment(self):
        self.start("existing", is_deployed=False)
        says = [
            'TO "shop_reader"',
            "https://cache.gcache-prod.internal",
            "gcache/prod/token",
            "client-ca prod > ca.pem",
        ]
        self.tool(*DEPLOY, says=says, never=["smoke test", "reader-password", "prometheus"])
        self.assert_serving()
        self.assertEqual(self.started(), ["operator", "snapshot"])
        self.assertNotIn("monitoring", self.formation.statuses())
        self.assertEqual([call for call in self.fake.mutations() if call.name.startswith(("rds", "ec2"))], [])
        self.assertNotIn("master", str([call.argv for call in self.fake.calls]))
        self.tool("client-ca", "prod", says=["authority"])

    def test_no_secret_is_in_the_arguments_of_a_process(self):
        self.start("existing", is_deployed=False)
        self.tool(*DEPLOY)
        arguments = str([call.argv for call in self.fake.calls]) + self.fake.output
        for secret in ("PRIVATE KEY", "private key", "reader-password", "registry-password"):
            self.assertNotIn(secret, arguments)

    def test_groups_prints_the_grants(self):
        self.start("existing")
        self.tool("groups", "prod", self.groups_file(), says=['"public"."scores" TO "shop_reader"'])
        self.assertEqual(self.started(), ["operator", "snapshot"])

    def test_no_sql_is_printed_for_the_groups_of_gcache_setup(self):
        self.start("existing")
        file, learning = self.groups_file(), '[groups.app]\nlearn = ["orders"]\n'
        file.write_text(learning + file.read_text())
        self.tool("groups", "prod", file, says=['"public"."scores" TO "shop_reader"'])
        file.write_text(learning)
        for command in (*DEPLOY, "--groups"), ("groups", "prod"):
            self.tool(*command, file, says=["`gcache setup`"], never=["CREATE ROLE", "set a password"])

    def test_reader_sql_needs_no_aws(self):
        self.start("existing", is_deployed=False)
        self.tool("reader-sql", "prod", "--role", "cache", "--groups", self.groups_file(), says=['TO "cache"'])
        self.assertEqual(self.fake.calls, [])

    def test_an_own_ca_is_stored(self):
        self.start("existing")
        file = self.fake.folder / "ca.pem"
        bundle = deployment.database.RDS_BUNDLE.read_text()
        file.write_text(deployment.database.PEM_CERTIFICATE.search(bundle)[0])
        self.tool(*DEPLOY, f"DatabaseCaFile={file}")
        self.assertIn("BEGIN CERTIFICATE", self.account.secret("gcache/prod/database-ca"))
        self.assertEqual(self.held("nodes")["OwnDatabaseCa"], "true")

    def test_without_a_security_group_it_says_what_to_allow(self):
        self.start("existing", is_deployed=False)
        self.tool(
            *DEPLOY, "DatabaseSecurityGroupId=", says=["allow TCP port 5432 from the nodes: security group sg-nodes"]
        )

    def test_nodes_that_cannot_use_the_database_fail_the_deployment_with_a_remedy(self):
        self.start("existing")
        for problem, remedy in (
            ("PostgreSQL login timed out after 5s", "port 5432 from the nodes' security group sg-nodes"),
            ("PostgreSQL authentication failed: wrong user or password", "./justw reader-sql prod"),
            ("invalid peer certificate: UnknownIssuer", "DatabaseCaFile"),
            ("detected a connection pooler between gcache and PostgreSQL", "the server's own endpoint"),
            ("db is a former primary: it is on timeline 1", "cluster accept-restore"),
            ("PostgreSQL has no free connection slots", "connection limit"),
            ('database "shop" does not exist', "check DatabaseName"),
            ("failed to read the password from Secrets Manager: denied", "DatabaseSecretKmsKeyArn"),
        ):
            self.ecs.findings = [f"not checked: postgres://tls.example.com/shop: {problem}"]
            self.tool(*DEPLOY, code=1, says=[problem, remedy], never=["is ready"])
        self.ecs.findings = ["read replica r1 is not in use: refused"]
        self.tool(*DEPLOY, says=["warning: read replica r1", "is ready"])

    def test_the_database_check_passes_at_the_group_limit(self):
        self.start("existing")
        self.ecs.groups = [{"name": f"g{number}"} for number in range(256)]
        self.tool(*DEPLOY, says=["the nodes can log in", "is ready"])


class EarlierRelease(Case):
    def test_it_updates_in_place_and_keeps_its_snapshots_and_its_image(self):
        self.start("legacy")
        before = json.dumps([self.account.file_systems, self.account.secrets, self.account.databases])
        self.tool("deploy", "prod", f"Image={SECOND}")
        self.assert_serving(SECOND)
        self.assertEqual(json.dumps([self.account.file_systems, self.account.secrets, self.account.databases]), before)
        self.assertEqual((self.fake.named("cloudformation delete-stack"), self.ecs.recoveries), ([], []))
        self.tool("rollback", "prod")
        self.tool("recover", "prod", "--from", OLD_SNAPSHOT, "--yes", says=["s3://monitoring-bucket"])
        self.assert_serving(FIRST)

    def test_other_commands_keep_its_templates(self):
        self.start("legacy")
        self.tool("scale", "prod", "nodes=5")
        self.tool("groups", "prod", self.groups_file())
        self.tool("recover", "prod", "--from", "latest", "--yes")
        self.assert_serving()
        self.assertTrue(all(stack.is_legacy for stack in self.formation.stacks))
