"""The environments that the tests deploy, and the assertions that they share."""

import functools
import json
import unittest

from tool import stacks

from .fake import FakeAws
from .fake.resources import ARN, SUBNETS, USER_GROUP, USER_VPC

FIRST, SECOND, BROKEN = (f"registry/{name}@sha256:{'0' * 64}" for name in ("first", "second", "broken"))

USER_SECRET = f"{ARN.format('secretsmanager')}:secret:reader-AbCdEf"
USER_CERTIFICATE = f"{ARN.format('acm')}:certificate/users"

# A VPC and a database of gcache's own, behind the user's domain.
NEW = {
    "DomainName": "cache.example.com",
    "CertificateArn": USER_CERTIFICATE,
    "GrafanaCidr": "203.0.113.0/24",
    "Replicas": "2",
    "SpotNodes": "1",
}

# The user's VPC and database. The database has the name that gcache would give its own.
EXISTING = json.loads((stacks.ECS / "env" / "existing.json").read_text()) | {
    "ExistingVpcId": USER_VPC,
    "ExistingPrivateSubnets": ",".join(SUBNETS),
    "DatabaseEndpoint": "gcache-prod.abc.us-east-1.rds.amazonaws.com",
    "DatabaseName": "shop",
    "DatabaseSecretArn": USER_SECRET,
    "DatabaseSecurityGroupId": USER_GROUP,
}

ENVIRONMENTS = {"new": NEW, "existing": EXISTING, "legacy": NEW}

# The parameters of release dddd134 that later releases added.
ADDED = ["Started", "DatabaseProtection", "DatabaseEndpoint", "DatabasePort", "DatabaseName", "DatabaseSecretArn"]
ADDED += ["OwnDatabaseCa", "ExistingVpcId", "Zones", "MonitoringDigest", "LogicalReplication"]
ADDED += ["Resp", "RespClientCidr", "RespCertificateArn", "RespConnectionSeconds", "NlbZones"]

OLD_SNAPSHOT = "2026-12-01T031700Z"

DEPLOY = ("deploy", "prod", f"Image={FIRST}")
DESTROY = ("destroy", "prod", "--yes", "--delete-database")


def prepare(fake, kind):
    """Creates what the user has before the first deployment."""
    fake.account.certificates[USER_CERTIFICATE] = ("cache.example.com", [])
    if kind == "existing":
        fake.account.put_secret(USER_SECRET, '{"username": "shop_reader", "password": "reader-password"}')
        fake.account.databases["gcache-prod"] = {
            "DeletionProtection": True,
            "Endpoint": {"Address": EXISTING["DatabaseEndpoint"]},
            "DBSubnetGroup": {"VpcId": USER_VPC},
        }


def downgrade(fake):
    """Turns the deployed environment into one of release dddd134, whose monitoring stack has the bucket."""
    account = fake.account
    formation = account.cloudformation
    formation.stacks.remove(formation.find("gcache-prod-snapshots"))
    for stack in formation.stacks:
        stack.is_legacy = True
        stack.values = {name: value for name, value in stack.values.items() if name not in ADDED}
    monitoring = formation.find("gcache-prod-monitoring")
    monitoring.serial -= 1
    monitoring.created = formation.wanted(monitoring, monitoring.values)
    account.buckets = {monitoring.created["Snapshots"][1]: {OLD_SNAPSHOT: 0}}
    account.ssm = {"/gcache/prod/images": json.dumps([FIRST])}


@functools.cache
def deployed(kind):
    """The saved account after a first deployment."""
    with FakeAws() as fake:
        prepare(fake, kind)
        fake.write_env("prod", ENVIRONMENTS[kind])
        assert fake.run(*DEPLOY) == 0, fake.output
        if kind == "legacy":
            downgrade(fake)
        return fake.save()


class Case(unittest.TestCase):
    def start(self, kind="new", is_deployed=True):
        """Provides `self.fake` with the environment prod."""
        saved = deployed(kind) if is_deployed else None
        self.doCleanups()
        self.fake = self.enterContext(FakeAws(saved))
        self.fake.write_env("prod", ENVIRONMENTS[kind])
        if not is_deployed:
            prepare(self.fake, kind)

    @property
    def account(self):
        return self.fake.account

    @property
    def ecs(self):
        return self.fake.account.ecs

    @property
    def formation(self):
        return self.fake.account.cloudformation

    def held(self, stack):
        return self.formation.find(f"gcache-prod-{stack}").values

    def tool(self, *argv, code=0, says=(), never=()):
        self.assertEqual(self.fake.run(*argv), code, self.fake.output)
        for text in says:
            self.assertIn(text, self.fake.output)
        for text in never:
            self.assertNotIn(text, self.fake.output)

    def groups_file(self):
        file = self.fake.folder / "groups.toml"
        file.write_text('[groups.scores]\ntable = "scores"\n')
        return file

    def started(self):
        """The families of the tasks that the last command ran."""
        return [each["taskDefinition"].removeprefix("gcache-prod-") for each in self.fake.named("ecs run-task")]

    def assert_serving(self, image=FIRST):
        """Three voters run `image` in one cluster, nothing is left half done, and the database is protected."""
        self.account.advance(10)
        self.account.advance(10)
        self.assertTrue(self.ecs.has_quorum)
        self.assertEqual([task.is_healthy for task in self.ecs.live("nodes")], [True] * 3)
        self.assertEqual(len(self.ecs.live("spot-nodes")), int(self.held("nodes")["SpotNodes"]))
        self.assertEqual(self.ecs.live(""), [])
        self.assertFalse(any(service.is_suspended for service in self.ecs.services.values()))
        self.assertEqual([self.held(stack)["Image"] for stack in ("nodes", "frontends")], [image] * 2)
        self.assertEqual(json.loads(self.account.ssm["/gcache/prod/images"])[0], image)
        self.assertTrue(self.account.databases["gcache-prod"]["DeletionProtection"])

    def assert_destroyed(self):
        self.assertEqual(list(self.formation.statuses()), ["registry"])
        self.assertEqual(self.ecs.live(), [])
        self.assertEqual(list(self.account.certificates), [USER_CERTIFICATE])
        self.assertLessEqual(set(self.account.ssm), {"/gcache/prod/snapshot-buckets"})
