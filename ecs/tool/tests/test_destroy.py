"""The `destroy` command removes what gcache created, and nothing else."""

import copy
from unittest import mock

from .fake.resources import NLB, USER_GROUP, USER_VPC
from .support import DEPLOY, DESTROY, EXISTING, USER_CERTIFICATE, USER_SECRET, Case

# Every kind of change that `destroy` may make to an environment with an existing database.
CHANGES = {"cloudformation delete-stack", "ecs run-task", "acm delete-certificate"}
CHANGES |= {"ssm put-parameter", "ssm delete-parameter"}


def interface(description, *groups):
    return {"NetworkInterfaceId": "eni-1", "Description": description, "Groups": [{"GroupId": each} for each in groups]}


class Destroy(Case):
    def test_the_users_resources_stay_as_they_were(self):
        self.start("existing")
        self.account.interfaces = [interface("the application", USER_GROUP), interface("NAT Gateway nat-users")]
        self.account.groups[0]["IpPermissions"] = [{"UserIdGroupPairs": [{"GroupId": "sg-nodes"}]}]
        before = copy.deepcopy([self.account.databases, self.account.secrets[USER_SECRET]])
        self.tool(*DESTROY, says=[USER_VPC, EXISTING["DatabaseEndpoint"], USER_SECRET], never=["your certificate"])
        self.assert_destroyed()
        self.assertEqual([self.account.databases, self.account.secrets[USER_SECRET]], before)
        self.assertEqual({call.name for call in self.fake.mutations()}, CHANGES)

    def test_a_database_whose_name_made_the_stack_fail_is_not_touched(self):
        self.start()
        stack = self.formation.reset("data", "ROLLBACK_FAILED")
        del stack.created["Primary"]
        primary = {"LogicalResourceId": "Primary", "PhysicalResourceId": "gcache-prod", "Timestamp": 0}
        primary |= {"ResourceType": "AWS::RDS::DBInstance", "ResourceStatus": "CREATE_FAILED"}
        self.fake.on("cloudformation describe-stack-resources", {"StackResources": [primary]})
        self.tool(*DESTROY)
        self.assertEqual(self.account.databases, {"gcache-prod": {"DeletionProtection": True}})

    def test_a_stack_that_gcache_did_not_create_is_refused(self):
        self.start()
        self.formation.find("gcache-prod-network").values = {}
        self.tool(*DESTROY, code=2, says=["did not create the stack gcache-prod-network"])
        self.assertEqual(self.fake.mutations(), [])

    def test_it_takes_a_snapshot_and_prints_what_it_kept(self):
        self.start()
        self.tool(*DESTROY)
        self.assertEqual(self.started(), ["snapshot"])
        kept = self.fake.output.partition("kept:")[2]
        for text in ("EFS file system fs-", "RDS snapshot final-", "S3 bucket snapshots-bucket", USER_CERTIFICATE):
            self.assertIn(text, kept)

    def test_a_cluster_without_a_quorum_is_deleted_with_a_warning(self):
        self.start()
        self.ecs.lose_quorum()
        self.tool(*DESTROY, says=["warning: no snapshot was saved"])
        self.assert_destroyed()

    def test_standalone_tasks_are_stopped(self):
        self.start()
        self.ecs.add("node", status="RUNNING")
        self.tool(*DESTROY)
        self.assert_destroyed()

    def test_the_database_stays_protected_until_its_own_stack_is_deleted(self):
        for kind in ("new", "legacy"):
            self.start(kind)
            self.formation.faults["nodes", "DELETE_IN_PROGRESS"] = "timed out"
            self.tool(*DESTROY, code=1)
            self.assertTrue(self.account.databases["gcache-prod"]["DeletionProtection"])

    def test_deploy_restores_the_protection_after_an_abandoned_destroy(self):
        def abandon(call):
            if call.name == "cloudformation delete-stack" and "-data/" in call.params["StackName"]:
                raise KeyboardInterrupt

        for kind in ("new", "legacy"):
            self.start(kind)
            self.fake.before = abandon
            self.tool(*DESTROY, code=130)
            self.assertFalse(self.account.databases["gcache-prod"]["DeletionProtection"])
            self.tool(*DEPLOY)
            self.assert_serving()

    def test_other_owners_resources_are_listed_before_anything_is_deleted(self):
        self.start()
        self.account.interfaces = [
            interface("CloudShell", "sg-default"),
            interface("arn:aws:ecs:attachment", "sg-nodes"),
            interface("Interface for NAT Gateway nat-own"),
        ]
        self.account.databases["gcache-prod-old"] = {"VpcSecurityGroups": [{"VpcSecurityGroupId": "sg-nodes"}]}
        self.account.groups[0]["IpPermissions"] = [{"UserIdGroupPairs": [{"GroupId": "sg-nodes"}]}]
        self.ecs.add("migration", started_by="user")
        says = ["(CloudShell)", "database gcache-prod-old", f"security group {USER_GROUP}", "(migration)"]
        self.tool(*DESTROY, code=1, says=says, never=["attachment", "nat-own", "replica"])
        self.assertEqual(self.fake.mutations(), [])

    def test_the_nlb_does_not_block_the_deletion(self):
        self.start()
        self.tool(*DEPLOY, "Resp=tcp", "FrontendsMin=3")
        self.account.interfaces = [interface("ELB net/users/1")]
        self.tool(*DESTROY, code=1, says=["(ELB net/users/1)"])
        self.account.interfaces = [interface(f"ELB {NLB}"), interface(f"ELB {NLB}", "sg-nlb")]
        self.tool(*DESTROY)
        self.assert_destroyed()

    def test_a_denied_lookup_is_a_warning(self):
        self.start()
        self.fake.fail("ec2 describe-network-interfaces", "UnauthorizedOperation")
        self.fake.fail("efs describe-file-systems", "AccessDeniedException")
        self.tool(*DESTROY, says=["warning: not checked for interfaces", "could not be listed"])
        self.assert_destroyed()

    def test_yes_alone_deletes_no_database(self):
        for kind in ("new", "legacy"):
            self.start(kind)
            self.tool("destroy", "prod", "--yes", code=2, says=["database gcache-prod", "--delete-database"])
            self.assertEqual(self.fake.mutations(), [])
        self.start("existing")
        self.tool("destroy", "prod", "--yes")
        self.assert_destroyed()

    def test_the_question_names_the_database(self):
        for kind, is_named in (("new", True), ("existing", False)):
            self.start(kind)
            with mock.patch("builtins.input", return_value="prod") as ask:
                self.tool("destroy", "prod")
            self.assertEqual("its database gcache-prod" in ask.call_args.args[0], is_named)
            self.assert_destroyed()

    def test_it_needs_confirmation(self):
        self.start()
        self.tool("destroy", "prod", code=2, says=["pass --yes"])
        self.assertEqual(self.fake.mutations(), [])
