"""Tests of the preflight, as pairs of a mistake and what is reported."""

import json
import re
import subprocess
import unittest
from unittest import mock

from .. import aws, database, parameters, preflight, stacks
from ..aws import Lacking
from ..tests.fake import AwsError, FakeAws
from ..tests.fake.resources import ARN, SUBNETS, USER_GROUP, USER_VPC
from ..tests.support import EXISTING, NEW, USER_SECRET, prepare
from . import account, domain, quotas, rules

HOST = EXISTING["DatabaseEndpoint"]
KEY = f"{ARN.format('kms')}:key/1234abcd-12ab-34cd-56ef-1234567890ab"
ZONE = {"HostedZoneId": "Z1", "CertificateArn": ""}
NAME_SERVER = "ns-1.awsdns-01.org"
PUBLIC = [f"subnet-00{zone}" for zone in "abc"]


def preset(name):
    return json.loads((stacks.ECS / "env" / f"{name}.json").read_text())


class Case(unittest.TestCase):
    """An account in which `base` passes. `deploy` sets stacks' parameters."""

    base = NEW

    def setUp(self):
        self.doCleanups()
        self.fake = self.enterContext(FakeAws())
        prepare(self.fake, "existing" if self.base is EXISTING else "new")
        self.stacks = {}
        self.enterContext(mock.patch.object(stacks, "describe", lambda _, stack: self.stacks.get(stack)))

    def deploy(self, stack, **values):
        held = [{"ParameterKey": name, "ParameterValue": value} for name, value in {"Env": "prod", **values}.items()]
        self.stacks[stack] = {"StackStatus": "UPDATE_COMPLETE", "Parameters": held}

    def check(self, changes=(), env="prod", groups=None):
        """The effective values, or the problems as text. A value of None removes the parameter."""
        values = {name: value for name, value in {**self.base, **dict(changes)}.items() if value is not None}
        self.fake.write_env(env, values)
        self.fake.text.truncate(self.fake.text.seek(0))
        try:
            return preflight.check(env, parameters.load(env, []), groups)
        except Lacking as lacking:
            return str(lacking)
        finally:
            self.assertEqual(self.fake.mutations(), [])

    def passes(self, changes=(), warning=None):
        values = self.check(changes)
        self.assertIsInstance(values, dict, values)
        if warning:
            self.assertRegex(self.fake.output, f"warning: .*{warning}")
        else:
            self.assertNotIn("warning", self.fake.output)
        return values

    def refuses(self, changes, *patterns, **options):
        """Each pattern matches a problem, and there are no others."""
        text = self.check(changes, **options)
        self.assertIsInstance(text, str, patterns)
        for pattern in patterns:
            self.assertRegex(text, pattern)
        self.assertEqual(len(text.splitlines()) - 1, len(patterns), text)
        return text


class Values(Case):
    def test_the_presets_pass(self):
        for name in ("dev", "small", "large"):
            values = self.passes(preset(name))
            self.assertEqual(values["Zones"], "us-east-1a,us-east-1b,us-east-1c")
            self.assertEqual(values["DatabaseIops"], "12000" if name == "large" else "0")
            self.assertEqual(values["Access"], "all")

    def test_only_an_internal_alb_may_serve_reads_without_the_token(self):
        for access in ("delete", "open"):
            self.setUp()
            self.passes({"Scheme": "internal", "Access": access}, f"Access={access} lets .* read every cached row")
            self.deploy("frontends", Access=access)
            self.refuses({}, "Access: .*anyone on the internet read.*Access=all$")
            self.passes({"Access": "all"}, "Access=all refuses reads without the token")

    def test_invalid_values(self):
        for name, values in {
            "Cpu": ["300", "", "1 vCPU"],
            "Memory": ["1024", "2049", "2GB", ""],
            "FrontendMemory": ["512"],
            "Cidr": ["10.0.0.0/18", "10.0.0.0/8", "10.0.1.0/16", "300.0.0.0/16"],
            "ClientCidr": ["10.0.0.1", "10.0.0.1/8", "::/0", "10.0.0.0/8,11.0.0.0/8", ""],
            "Replicas": ["6", "-1", "1.5", "01", "٣", "9" * 5000],
            "DatabaseGiB": ["19", "x"],
            "DatabaseVersion": ["17.2", "14", ""],
            "DatabaseClass": ["t4g.medium"],
            "LogDays": ["10"],
            "SpotNodesMax": ["0"],
            "FrontendsMax": ["1", "x"],
            "Scheme": ["public"],
            "Egress": ["none"],
            "Access": ["open", "delete"],
            "Monitoring": ["no"],
            "Resp": ["true", ""],
            "RespClientCidr": ["10.0.0.1", "::/0"],
            "RespCertificateArn": ["1234"],
            "RespConnectionSeconds": ["-1", "10m", "86401"],
            "DomainName": ["", "https://cache.example.com", "cache.example.com:443", "a_b.example.com", "a\x1b[2J.com"],
            "CertificateArn": ["1234", f"{ARN.format('acm').replace('us-east', 'eu-west')}:certificate/a"],
            "AlarmTopic": ["alerts", "arn:aws:sns:eu-west-1:111122223333:a"],
            "Zones": ["us-east-1a", "us-east-1a,us-east-1a,us-east-1b", "us-east-1a,us-east-1b,us-east-1z"],
            "DatabaseSecretArn": [USER_SECRET],
            "ExistingPrivateSubnets": [",".join(SUBNETS)],
        }.items():
            for value in values:
                with self.subTest(name=name, value=value[:50]):
                    self.assertNotIn("\x1b", self.refuses({name: value}, f"- {name}: "))

    def test_no_value_of_any_parameter_causes_a_traceback(self):
        self.enterContext(mock.patch.object(preflight, "NAME_CHECKS", {}))
        for base in (NEW, EXISTING):
            for name in dict(parameters.declarations()):
                for value in ("", "-é'\0"):
                    with self.subTest(name=name, value=value):
                        self.check({**base, name: value})

    def test_environment_names(self):
        for env in ("a--b", "prod-"):
            self.refuses({}, "Env: .*double or final hyphen", env=env)

    def test_local_problems_are_listed_without_credentials(self):
        self.fake.fail("sts get-caller-identity", "", "Unable to locate credentials", times=None)
        self.enterContext(mock.patch("shutil.which", lambda name: name != "skopeo"))
        changes = {"Cpu": "4096", "GrafanaCidr": None, "CertificateArn": None}
        self.refuses(
            changes, "credentials", "skopeo", "8192 and 30720", "GrafanaCidr", "HostedZoneId", "x not", groups="x"
        )
        self.assertEqual(len(self.fake.calls), 1)

    def test_grafana_needs_no_range_without_monitoring(self):
        self.passes({"GrafanaCidr": None, "Monitoring": "false"})

    def test_groups_files(self):
        file = self.fake.folder / "groups.toml"
        for content, problem in (
            (b"", "is empty"),
            (b"\xef\xbb\xbf\r\n", "is empty"),
            (b"#" * 65537, "65537 bytes"),
            (b"[groups.a\n", "line 1, column"),
            (b"groups = 1", "groups.NAME"),
            (b"# \xe9", "invalid UTF-8"),
        ):
            file.write_bytes(content)
            self.refuses({}, problem, groups=str(file))
        self.refuses({}, "cannot read groups file", groups=str(self.fake.folder))
        for content in (b"#" * 65536, "[groups.a]\r\n".encode("utf-16"), b"groups = {\n  a = {},\n}"):
            file.write_bytes(content)
            preflight.check_groups(str(file))


class Deployed(Case):
    def setUp(self):
        super().setUp()
        self.deploy("network", Cidr="10.20.0.0/16", Egress="nat")
        self.deploy("cluster", Scheme="internet-facing", ClientCidr="203.0.113.0/24")
        self.deploy("data", DatabaseVersion="17", DatabaseGiB="100", Replicas="2")
        self.deploy("nodes", Cpu="1024", Memory="2048", Image="old", SpotNodes="1")

    def test_deployed_values_are_kept_with_a_warning(self):
        self.fake.account.ssm["/gcache/prod/monitoring"] = '"false"'
        values = self.passes({}, "ClientCidr=203.0.113.0/24 DatabaseGiB=100 Egress=nat Monitoring=false;")
        self.assertEqual((values["Egress"], values["Zones"], values.get("Image")), ("nat", "", None))

    def test_unsupported_changes_are_refused(self):
        self.refuses(
            {
                "Cidr": "10.0.0.0/16",
                "Scheme": "internal",
                "DatabaseVersion": "18",
                "DatabaseGiB": "50",
                "Zones": "a,b,c",
            },
            *("Cidr: cannot", "Scheme: cannot", "DatabaseVersion: cannot", "cannot shrink", "Zones: cannot"),
        )
        self.refuses({"DatabaseGiB": "109"}, "at least 110")
        self.passes({"DatabaseGiB": "110"}, "keeping")
        prepare(self.fake, "existing")
        changes = {**EXISTING, "Scheme": None, "Monitoring": None, "ExistingPublicSubnets": ",".join(PUBLIC)}
        self.refuses(changes, "VpcId: cannot", "PrivateSubnets: cannot", "PublicSubnets: cannot", "Endpoint: cannot")

    def test_values_that_an_older_release_deployed_stay_valid(self):
        old = {"DomainName": "Cache.Example.com.", "ClientCidr": "10.0.0.1/8"}
        self.deploy("cluster", **old)
        self.deploy("data", DatabaseVersion="14", DatabaseClass="db.t4g.medium")
        for changes in (old, dict.fromkeys(old)):
            self.assertLessEqual(old.items(), self.passes(changes, "DatabaseVersion=14").items())
        preflight.check_scale("prod", {"SpotNodes": "2"})

    def test_a_failed_creation_holds_nothing(self):
        self.stacks["data"]["StackStatus"] = "ROLLBACK_COMPLETE"
        self.fake.account.databases["gcache-prod"] = {}
        self.passes({"DatabaseGiB": "20"}, "keeping")

    def test_an_unfinished_first_deployment_still_gets_its_replica(self):
        del self.stacks["nodes"]
        self.deploy("data", DatabaseVersion="17", Replicas="0")
        self.assertEqual(self.passes({"Replicas": None}, "keeping")["Replicas"], "1")

    def test_unreadable_stacks_are_a_problem(self):
        with mock.patch.object(stacks, "describe", side_effect=aws.Denied("denied")):
            self.refuses({}, "cannot read the deployed values")

    def test_scale(self):
        self.fake.write_env("prod", {})
        preflight.check_scale("prod", {"Cpu": "4096", "Memory": "8192"})
        self.fake.on("service-quotas get-service-quota", {"Quota": {"Value": 6}})
        with self.assertRaisesRegex(Lacking, "(?s)Cpu=4096 and Memory=2048.*On-Demand.*Spot"):
            preflight.check_scale("prod", {"Cpu": "4096"})
        (self.fake.folder / "prod.json").write_text("{")
        with self.assertRaisesRegex(Lacking, "invalid JSON"):
            preflight.check_scale("prod", {"SpotNodes": "0"})


class Account(Case):
    def quotas(self, on_demand, spot, used=0):
        codes = {quotas.ON_DEMAND.code: on_demand, quotas.SPOT.code: spot}
        listed = [{"QuotaCode": code, "Value": value} for code, value in codes.items()]
        self.fake.on("service-quotas list-service-quotas", {"Quotas": listed})
        self.fake.on("cloudwatch get-metric-statistics", {"Datapoints": [{"Minimum": used}]})

    def test_fargate_quotas(self):
        small = preset("small")
        self.quotas(6, 6)
        self.passes(small, "autoscaling can need 10")
        large = preset("large") | {"FrontendsMin": "4"}
        self.refuses(large, "On-Demand.*needs 29.*L-3032A538", "Spot.*needs 16.*L-36FBB829")
        self.quotas(6, 0, used=0.5)
        self.refuses(small, "other tasks use 0.5")

    def test_the_environment_s_own_tasks_count_once(self):
        self.quotas(6, 6, used=5)
        self.deploy("nodes", Cpu="1024")
        self.deploy("frontends", FrontendCpu="512")
        counts = {"nodes": 3, "frontends": 2, "monitoring": 1}
        listed = [{"serviceName": name, "runningCount": count} for name, count in counts.items()]
        self.fake.on("ecs describe-services", {"services": listed})
        self.passes({"SpotNodes": "0", "FrontendsMin": "2"}, "autoscaling")
        self.refuses({"SpotNodes": "0", "FrontendsMin": "2", "Cpu": "4096", "Memory": "8192"}, "needs 18")

    def test_presets_have_a_frontend_in_every_zone_and_the_smaller_ones_fit_the_default_quota(self):
        for name in ("dev", "existing", "small", "large"):
            with self.subTest(name):
                values = {"Monitoring": "true"} | preset(name)
                self.assertGreaterEqual(int(values["FrontendsMin"]), 3)
                self.assertEqual(values["Algorithm"], "least_outstanding_requests")
                self.assertEqual(quotas.demand(values, {}, {})[quotas.ON_DEMAND].peak <= 6, name != "large")

    def test_more_but_smaller_frontends_fit_the_default_quota(self):
        self.quotas(6, 6, used=5)
        self.deploy("nodes", Cpu="1024")
        self.deploy("frontends", FrontendCpu="512")
        counts = {"nodes": 3, "frontends": 2, "monitoring": 1}
        listed = [{"serviceName": name, "runningCount": count} for name, count in counts.items()]
        self.fake.on("ecs describe-services", {"services": listed})
        self.passes(preset("small"), "autoscaling")
        self.refuses(preset("small") | {"FrontendCpu": "512"}, "needs 7")

    def test_network_quotas(self):
        self.quotas(100, 100)
        self.fake.fail("service-quotas get-service-quota", "NoSuchResourceException", times=None)
        self.fake.on("service-quotas get-aws-default-service-quota", {"Quota": {"Value": 5}})
        self.fake.on("ec2 describe-addresses", {"Addresses": [{}] * 3 + [{"ServiceManaged": "alb"}]})
        self.fake.on("ec2 describe-vpcs", {"Vpcs": [{}] * 5})
        self.refuses({"Egress": "nat-per-zone"}, "VPC quota", "Elastic IP quota.*3 more")
        self.deploy("network", Egress="nat")
        self.passes({"Egress": "nat-per-zone"})

    def test_zones(self):
        zones = [{"ZoneName": "us-east-1a"}, {"ZoneName": "us-east-1b"}]
        zones += [{"ZoneName": "us-east-1-bos-1a", "ZoneType": "local-zone"}]
        zones += [{"ZoneName": "us-east-1c", "State": "unavailable"}]
        self.fake.on("ec2 describe-availability-zones", {"AvailabilityZones": zones})
        self.refuses({}, "three availability zones")

    def test_every_denied_check_is_a_warning(self):
        def deny(call):
            if not call.name.startswith("sts"):
                raise AwsError("AccessDeniedException", "not authorized")

        self.fake.before = deny
        self.passes({"HostedZoneId": "Z1"}, "could not check the Fargate quotas")
        self.passes(EXISTING | {"ExistingVpcCidr": "10.0.0.0/16"}, "could not check the VPC")
        self.refuses(EXISTING, "ExistingVpcCidr: could not be looked up")
        preflight.create_service_linked_roles()

    def test_expired_credentials_abort_the_preflight(self):
        self.fake.fail("iam get-role", "ExpiredToken")
        self.assertRaises(aws.Expired, self.check)

    def test_service_linked_roles(self):
        self.fake.account.roles_exist = False
        self.passes({}, "AWSServiceRoleForECS does not exist")
        self.fake.fail("iam create-service-linked-role", "AccessDenied")
        with self.assertRaisesRegex(Lacking, "administrator run:\n.*--aws-service-name ecs.amazonaws.com$"):
            preflight.create_service_linked_roles()
        self.fake.calls.clear()
        self.fake.account.roles_exist = False
        self.fake.fail("iam create-service-linked-role", "InvalidInput", "The role name has been taken")
        preflight.create_service_linked_roles(EXISTING)
        self.assertEqual(len(self.fake.named("iam create-service-linked-role")), len(account.ROLES) - 1)

    def test_name_conflicts(self):
        secrets = [{"Name": "gcache/prod/token", "DeletedDate": 1}, {"Name": "gcache/prod/database-reader"}]
        self.fake.on("secretsmanager list-secrets", {"SecretList": [*secrets, {"Name": "gcache/prod/other"}]})
        self.fake.on("ecs describe-clusters", {"clusters": [{"status": "ACTIVE"}]})
        self.fake.on("elbv2 describe-load-balancers", {"LoadBalancers": [{}]})
        self.fake.on("logs describe-log-groups", {"logGroups": [{"logGroupName": "/gcache/prod"}]})
        self.fake.on("ecr describe-repositories", {"repositories": [{}]})
        self.fake.account.databases["gcache-prod-replica-2"] = {}
        self.stacks["frontends"] = {"StackStatus": "CREATE_COMPLETE"}
        expected = [
            "token.*scheduled",
            "ECS cluster",
            "load balancer",
            "log group",
            "repository",
            "stack gcache-prod-fr",
        ]
        self.refuses({}, *expected, "database-reader", "RDS instance gcache-prod-replica-2")
        prepare(self.fake, "existing")
        self.refuses(EXISTING | {"DomainName": None}, *expected, "not for cache.gcache-prod.internal")

    def test_the_tables_agree_with_the_templates(self):
        for stack in stacks.ORDER:
            text = (stacks.ECS / f"{stack}.yaml").read_text()
            self.assertEqual(re.findall(r'Name: !Sub "gcache/\$\{Env}/(.*?)"', text), account.SECRETS.get(stack, []))
        self.assertIn(f'Cpu: "{quotas.MONITORING_CPU}"', (stacks.ECS / "monitoring.yaml").read_text())
        declared = dict(parameters.declarations())
        for cpu in declared["Cpu"].allowed + declared["FrontendCpu"].allowed:
            self.assertIn(int(cpu), rules.FARGATE_MEMORY)

    def test_instance_class(self):
        self.refuses({"DatabaseVersion": "19"}, "no db.* with PostgreSQL 19; set DatabaseVersion to one of 17")

    def test_a_region_without_a_root_ca(self):
        self.enterContext(mock.patch.object(database, "bundle_covers", lambda _: False))
        self.refuses({}, "no RDS CA for us-east-1")
        self.passes({"DatabaseCaFile": str(database.RDS_BUNDLE)})


class Domain(Case):
    def setUp(self):
        super().setUp()
        self.zone = {"Id": "/hostedzone/Z1", "Name": "example.com.", "CallerReference": "a"}
        self.records = []
        self.fake.on(
            "route53 get-hosted-zone", {"HostedZone": self.zone, "DelegationSet": {"NameServers": [NAME_SERVER]}}
        )
        page = {"ResourceRecordSets": self.records, "IsTruncated": False, "MaxItems": "300"}
        self.fake.on("route53 list-resource-record-sets", page)
        self.enterContext(mock.patch.object(domain, "is_emulated", lambda: False))
        self.dig = self.enterContext(mock.patch.object(subprocess, "run"))
        self.resolve("NOERROR", NAME_SERVER)

    def resolve(self, status, server=None):
        answer = f"example.com.\t172800\tIN\tNS\t{server}.\n" if server else ""
        self.dig.return_value.stdout = f";; ->>HEADER<<- opcode: QUERY, status: {status}, id: 1\n\n{answer}"

    def test_as_the_console_prints_them(self):
        values = self.passes(ZONE | {"HostedZoneId": "/hostedzone/Z1", "DomainName": "Cache.Example.com."})
        self.assertEqual((values["HostedZoneId"], values["DomainName"]), ("Z1", "cache.example.com"))

    def test_wrong_zones(self):
        self.refuses(ZONE | {"DomainName": "cache.myexample.com"}, "zone of example.com, not of")
        self.refuses(ZONE | {"DomainName": f"{'a' * 60}.example.com"}, "64 characters")
        self.zone["Config"] = {"PrivateZone": True}
        self.refuses(ZONE, "private zone")
        self.passes({"HostedZoneId": "Z1"})
        self.fake.fail("route53 get-hosted-zone", "NoSuchHostedZone")
        self.refuses(ZONE, "Z1 does not exist")

    def test_delegation(self):
        for answer in (["NXDOMAIN"], ["NOERROR"], ["NOERROR", "ns1.registrar.example"]):
            self.resolve(*answer)
            self.refuses(ZONE, f"not delegated.*{NAME_SERVER}")
        self.resolve("SERVFAIL")
        self.passes(ZONE, "could not check that example.com is delegated")
        self.resolve("NOERROR", domain.PRIVATE_NAME_SERVER)
        self.passes(ZONE, "if public DNS does too")

    def test_a_record_in_use(self):
        self.records.append({"Name": "cache.example.com.", "Type": "CNAME"})
        self.refuses(ZONE, "already has a record")
        self.deploy("cluster", DomainName="cache.example.com", **ZONE)
        self.passes(ZONE)

    def test_certificates(self):
        certificate = {"Status": "ISSUED", "SubjectAlternativeNames": ["*.example.com"]}
        self.fake.on("acm describe-certificate", {"Certificate": certificate})
        self.passes()
        self.refuses({"DomainName": "a.cache.example.com"}, "not for a.cache")
        certificate["NotAfter"] = self.fake.account.now + 86400
        self.passes({}, "expires within")
        certificate["Status"] = "PENDING_VALIDATION"
        self.refuses({}, "PENDING_VALIDATION")
        self.fake.fail("acm describe-certificate", "ResourceNotFoundException")
        self.refuses({}, "does not exist")

    def test_the_nlb_needs_a_frontend_in_each_zone_and_a_certificate_for_tls(self):
        tls = {"Resp": "tls", "FrontendsMin": "3"}
        self.refuses({"Resp": "tcp"}, "FrontendsMin: must be at least 3")
        self.passes(tls)
        self.passes({**tls, **ZONE, "Resp": "tcp"})
        self.refuses({**tls, **ZONE}, "RespCertificateArn: is required")
        self.passes({**tls, **ZONE, "RespCertificateArn": NEW["CertificateArn"]})
        elsewhere = NEW["CertificateArn"].replace("us-east", "eu-west")
        self.refuses({**tls, "RespCertificateArn": elsewhere}, "the NLB needs a certificate in us-east-1")

    def test_moving_from_the_private_name_drops_its_certificate(self):
        self.deploy("cluster", Scheme="internal", DomainName="cache.gcache-prod.internal", CertificateArn="private")
        self.assertEqual(self.passes({**ZONE, "CertificateArn": None, "Scheme": "internal"})["CertificateArn"], "")


class ExistingVpc(Case):
    base = EXISTING

    def setUp(self):
        super().setUp()
        common = {"VpcId": USER_VPC, "CidrBlock": "10.0.0.0/24", "AvailableIpAddressCount": 250}
        self.subnets = [
            {"SubnetId": each, "AvailabilityZone": f"us-east-1{each[-1]}", **common} for each in SUBNETS + PUBLIC
        ]
        self.route = {"DestinationCidrBlock": "0.0.0.0/0", "NatGatewayId": "nat-1"}
        self.main = {"RouteTableId": "rtb-main", "Associations": [{"Main": True}], "Routes": [self.route]}
        public = {"DestinationCidrBlock": "0.0.0.0/0", "GatewayId": "igw-1"}
        self.public = {"Associations": [{"SubnetId": each} for each in PUBLIC], "Routes": [public]}
        self.endpoints = []
        self.fake.on("ec2 describe-subnets", {"Subnets": self.subnets})
        self.fake.on("ec2 describe-route-tables", {"RouteTables": [self.public, self.main]})
        self.fake.on("ec2 describe-vpc-endpoints", {"VpcEndpoints": self.endpoints})

    def test_the_preset(self):
        values = self.passes()
        self.assertEqual(
            (values["DomainName"], values["ExistingVpcCidr"]), ("cache.gcache-prod.internal", "10.0.0.0/16")
        )

    def test_the_unfilled_preset_creates_nothing(self):
        names = ["ExistingVpcId", "ExistingPrivateSubnets", "DatabaseEndpoint", "DatabaseName", "DatabaseSecretArn"]
        self.refuses(preset("existing"), *(f"- {name}: is" for name in names))

    def test_the_unfilled_preset_keeps_values_from_the_command_line(self):
        first = self.passes({"DatabasePort": "5433"})
        for stack in ("network", "data"):
            self.deploy(stack, **{name: first[name] for name in parameters.of(stack) if name in first})
        self.assertEqual(self.passes(preset("existing"), "keeping"), first)
        reordered = self.passes({"ExistingPrivateSubnets": SUBNETS[::-1], "DatabaseSecurityGroupId": ""}, "be removed")
        self.assertEqual(reordered["ExistingPrivateSubnets"], ",".join(SUBNETS))

    def test_the_vpc(self):
        self.fake.on("ec2 describe-vpc-attribute", {"EnableDnsSupport": {"Value": True}})
        self.refuses({}, "--enable-dns-hostnames")
        self.fake.on("ec2 describe-vpcs", {})
        self.refuses({}, f"{USER_VPC} does not exist")

    def test_a_vpc_that_another_account_shares(self):
        vpc = {"VpcId": USER_VPC, "CidrBlock": "10.0.0.0/16", "OwnerId": "111122223333"}
        self.fake.on("ec2 describe-vpcs", {"Vpcs": [vpc]})
        self.passes()
        vpc["OwnerId"] = "444455556666"
        self.refuses({}, "belongs to account 444455556666.*Cloud Map")

    def test_custom_dns_servers(self):
        vpc = {"VpcId": USER_VPC, "CidrBlock": "10.0.0.0/16", "DhcpOptionsId": "dopt-1"}
        servers = {"Key": "domain-name-servers"}
        self.fake.on("ec2 describe-vpcs", {"Vpcs": [vpc]})
        self.fake.on("ec2 describe-dhcp-options", {"DhcpOptions": [{"DhcpConfigurations": [servers]}]})
        for names, warning in (
            ("AmazonProvidedDNS", None),
            ("10.0.0.2 169.254.169.253", None),
            ("10.9.0.10 AmazonProvidedDNS", "servers 10.9.0.10, which must forward"),
        ):
            servers["Values"] = [{"Value": name} for name in names.split()]
            self.passes({}, warning)

    def test_subnets(self):
        self.refuses({"ExistingPrivateSubnets": SUBNETS[:2]}, "three private subnets")
        self.refuses({"ExistingPrivateSubnets": [SUBNETS[0], *SUBNETS[:2]]}, "duplicate")
        self.refuses({"ExistingPrivateSubnets": [*SUBNETS[:2], "subnet-f"]}, "subnet-f does not exist")
        for change, problem in (
            ({"VpcId": "vpc-1"}, "is in vpc-1"),
            ({"AvailabilityZone": "us-east-1b"}, "both in us-east-1b"),
            ({"AvailabilityZoneId": "apne1-az3"}, "no Fargate"),
            ({"Ipv6Native": True}, "no IPv4"),
            ({"AvailableIpAddressCount": 9}, "9 free addresses"),
            ({"CidrBlock": "10.0.0.0/28"}, "/27"),
        ):
            with mock.patch.dict(self.subnets[0], change):
                self.refuses({}, problem)

    def test_public_subnets(self):
        facing = {**NEW, "Scheme": "internet-facing"}
        self.refuses(facing, "ExistingPublicSubnets: is required")
        self.passes(facing | {"ExistingPublicSubnets": PUBLIC})
        self.refuses(facing | {"ExistingPublicSubnets": PUBLIC[:2]}, "no requests to frontends in us-east-1c")
        self.refuses(facing | {"ExistingPublicSubnets": [*PUBLIC[:2], SUBNETS[2]]}, "no route to an internet gateway")
        self.public["Routes"][0]["GatewayId"] = "vpce-1"
        self.passes(facing | {"ExistingPublicSubnets": PUBLIC}, "routes through vpce-1")

    def test_routes(self):
        self.public["Associations"].append({"SubnetId": SUBNETS[0]})
        self.refuses({}, f"{SUBNETS[0]}.*internet gateway")
        self.public["Associations"].pop()
        self.route["State"] = "blackhole"
        self.refuses({}, *(f"{each} .rtb-main. has no working default route" for each in SUBNETS))
        self.main["Routes"].append({"DestinationCidrBlock": "10.0.0.0/8", "TransitGatewayId": "tgw-1"})
        self.passes({}, "only if another VPC provides")

    def test_endpoints(self):
        self.main["Routes"].clear()
        for name in ("ecr.api", "ecr.dkr", "logs", "secretsmanager", "data-servicediscovery", "ecs", "monitoring"):
            self.endpoints.append({"ServiceName": f"com.amazonaws.us-east-1.{name}", "PrivateDnsEnabled": True})
        s3 = {"ServiceName": "com.amazonaws.us-east-1.s3", "VpcEndpointType": "Gateway", "RouteTableIds": ["rtb-main"]}
        self.endpoints.append(s3)
        self.passes()
        self.passes({"Monitoring": "true"}, "for tagging, sts$")
        s3["RouteTableIds"], self.endpoints[0]["PrivateDnsEnabled"] = ["rtb-other"], False
        self.refuses({}, *["for ecr.api, s3$"] * 3)

    def test_the_security_groups_of_endpoints_apply_despite_a_nat_gateway(self):
        def cidrs(*blocks):
            return {"IpRanges": [{"CidrIp": each} for each in blocks]}

        def groups(*names):
            return {"UserIdGroupPairs": [{"GroupId": f"sg-{each}"} for each in names]}

        for number, subnet in enumerate(self.subnets):
            subnet["CidrBlock"] = f"10.0.{number}.0/24"
        endpoint = {"VpcEndpointId": "vpce-1", "PrivateDnsEnabled": True, "Groups": [{"GroupId": "sg-endpoint"}]}
        self.endpoints.append(endpoint)
        endpoint["ServiceName"] = "com.amazonaws.us-east-1.secretsmanager"
        group = {"GroupId": "sg-endpoint", "VpcId": USER_VPC}
        self.fake.account.groups.append(group)
        self.fake.on("ec2 get-managed-prefix-list-entries", {"Entries": [{"Cidr": "10.0.0.0/23"}]})
        self.deploy("cluster", Scheme="internal")
        roles = ("Node", "Frontend", "Operator")
        self.stacks["cluster"]["Outputs"] = [{"OutputKey": f"{x}Group", "OutputValue": f"sg-{x}"} for x in roles]
        https, everywhere = {"IpProtocol": "tcp", "FromPort": 443, "ToPort": 443}, "10.0.0.0/24, 10.0.1.0/24, 10.0.2"
        for rule, blocked in (
            (https | cidrs("10.0.0.0/16"), None),
            (https | cidrs("10.0.0.0/23", "10.0.2.0/25", "10.0.2.128/25"), None),
            ({"IpProtocol": "-1"} | cidrs("0.0.0.0/0"), None),
            (https | groups(*roles), None),
            (https | groups("Node"), everywhere),
            (https | cidrs("10.0.0.0/16") | {"ToPort": 80, "FromPort": 80}, everywhere),
            (https | cidrs("10.0.0.0/16") | {"IpProtocol": "udp"}, everywhere),
            (https | cidrs("10.0.0.0/23", "10.0.2.0/25"), "10.0.2.0/24"),
            (https | {"PrefixListIds": [{"PrefixListId": "pl-1"}]}, "10.0.2.0/24"),
            (https | groups("application"), everywhere),
        ):
            with self.subTest(rule):
                group["IpPermissions"] = [rule]
                self.passes({}, blocked and f"secretsmanager.*vpce-1.*port 443 from {blocked}.* sg-endpoint")
        for unused in (
            {"PrivateDnsEnabled": False},
            {"ServiceName": "com.amazonaws.us-east-1.sqs"},
            {"DnsOptions": {"PrivateDnsOnlyForInboundResolverEndpoint": True}},
        ):
            with mock.patch.dict(endpoint, unused):
                self.passes()
        self.fake.fail("ec2 describe-vpc-endpoints", "UnauthorizedOperation")
        self.passes({}, "could not check")


class ExistingDatabase(Case):
    base = EXISTING

    def test_endpoints_as_people_paste_them(self):
        for text in (
            f"{HOST.upper()}.:5433/shop",
            f"postgres://{HOST}:5433/shop",
            f"jdbc:postgresql://{HOST}:5433/shop",
        ):
            values = self.passes({"DatabaseEndpoint": text, "DatabaseName": ""})
            self.assertEqual(
                [values[f"Database{part}"] for part in ("Endpoint", "Port", "Name")], [HOST, "5433", "shop"]
            )
        replicas = self.passes({"DatabaseReplicaEndpoints": f"postgres://r{HOST}:1/shop, s{HOST}"})
        self.assertEqual(replicas["DatabaseReplicaEndpoints"], f"r{HOST}:1,s{HOST}")
        self.passes({"DatabaseEndpoint": f"postgres://{HOST}?sslmode=require"}, "do not verify")

    def test_unusable_endpoints(self):
        reader = "shop.cluster-ro-abc.us-east-1.rds.amazonaws.com"
        self.fake.fail("rds describe-db-clusters", "DBClusterNotFoundFault", times=None)
        for name, text, problem in (
            ("Endpoint", f"postgres://admin:hunter2@{HOST}/shop", "has credentials"),
            ("Endpoint", f"postgres://{HOST}/shop?password=hunter2", "has credentials"),
            ("Endpoint", f"host={HOST} password=hunter2", "expected a host name"),
            ("Endpoint", f"{HOST}:65536", "expected a host name"),
            ("Endpoint", f"https://{HOST}", "expected a host name"),
            ("Endpoint", f"{HOST}/other", "differs from 'other'"),
            ("Endpoint", reader, "writer endpoint"),
            ("Endpoint", "db.example.com", "DatabaseCaFile: is required"),
            ("Endpoint", "a.proxy-abc.us-east-1.rds.amazonaws.com", "DatabaseCaFile: is required"),
            ("Endpoint", "a.abc.xx-west-1.rds.amazonaws.com", "no RDS CA for xx-west-1"),
            ("ReplicaEndpoints", reader, "reader endpoint"),
            ("ReplicaEndpoints", f"{HOST}:5432", "is the primary"),
            ("ReplicaEndpoints", f"a:hunter2@r{HOST}", "replica 1: it has credentials"),
            ("Name", "a b&c", "DatabaseName"),
            ("SecretArn", '{"password": "hunter2"}', "describe-secret"),
        ):
            with self.subTest(text):
                self.assertNotIn("hunter2", self.refuses({f"Database{name}": text}, problem) + self.fake.output)
        self.refuses({"DatabaseEndpoint": "localhost", "DatabaseSslMode": "require"}, "the task itself")

    def test_the_rds_instance(self):
        for change, problem in (
            ({"Engine": "mysql"}, "runs mysql"),
            ({"ReadReplicaSourceDBInstanceIdentifier": "main"}, "read replica of main"),
            ({"DBClusterIdentifier": "main"}, "writer endpoint of main"),
            ({"Endpoint": {"Address": HOST, "Port": 6000}}, "DatabasePort=6000"),
            ({"VpcSecurityGroups": [{"VpcSecurityGroupId": "sg-1"}]}, "not attached.*use sg-1"),
            ({"MasterUsername": "shop_reader"}, "master user"),
        ):
            with mock.patch.dict(self.fake.account.databases["gcache-prod"], change):
                self.refuses({}, problem)
        writer = "shop.cluster-abc.us-east-1.rds.amazonaws.com"
        cluster = {"Endpoint": writer, "Engine": "aurora-postgresql", "DBClusterIdentifier": "shop"}
        self.fake.on("rds describe-db-clusters", {"DBClusters": [cluster]})
        self.passes({"DatabaseEndpoint": writer})
        self.passes({"DatabaseEndpoint": writer, "DatabaseReplicaEndpoints": HOST}, "only from the writer")

    def test_an_aurora_global_endpoint_needs_no_ca_file(self):
        self.passes({"DatabaseEndpoint": "shop.global-abc.global.rds.amazonaws.com"})

    def test_the_security_group(self):
        self.refuses({"ExistingVpcId": None, "ExistingPrivateSubnets": None}, f"set ExistingVpcId={USER_VPC}")
        self.fake.account.groups[0]["VpcId"] = "vpc-1"
        self.refuses({}, "is in vpc-1")
        self.fake.account.groups.clear()
        self.refuses({}, f"{USER_GROUP} does not exist")
        self.passes({"DatabaseSecurityGroupId": ""})

    def test_the_secret_s_shape(self):
        for text in (
            "hunter2",
            '"hunter2"',
            '{"user": "a", "password": "hunter2"}',
            '{"username": "hunter2", "password": 5}',
            '{"username": "a", "password": "hunter2",}',
        ):
            self.fake.account.put_secret(USER_SECRET, text)
            self.assertNotIn("hunter2", self.refuses({}, "expected a JSON string") + self.fake.output)

    def test_the_secret_s_metadata(self):
        self.refuses({"DatabaseSecretArn": USER_SECRET.replace("reader", "other")}, "does not exist")
        self.refuses({"DatabaseSecretArn": USER_SECRET.replace("us-east", "eu-west")}, "is in eu-west-1")
        self.refuses({"DatabaseSecretArn": USER_SECRET.replace("reader", "rds!db-1")}, "master user.*reader-sql prod")
        for reply, problem in (({"DeletedDate": 1}, "restore-secret"), ({"OwningService": "rds"}, "master user")):
            self.fake.on("secretsmanager describe-secret", reply)
            self.refuses({}, problem)
        self.fake.on("secretsmanager describe-secret", {"ARN": USER_SECRET})
        self.assertEqual(self.passes({"DatabaseSecretArn": USER_SECRET[:-7]})["DatabaseSecretArn"], USER_SECRET)

    def test_the_kms_key(self):
        name, key = "DatabaseSecretKmsKeyArn", {"KeyId": "a", "Arn": KEY, "KeyState": "Enabled"}
        self.refuses({name: KEY}, "encrypted with the AWS managed key")
        self.fake.on("kms describe-key", {"KeyMetadata": key})
        for key_id in (KEY, KEY.partition("/")[2], "alias/app"):
            self.fake.on("secretsmanager describe-secret", {"KmsKeyId": key_id})
            self.assertEqual(self.passes()[name], KEY)
        key["KeyState"] = "PendingDeletion"
        self.refuses({}, "is PendingDeletion")
        self.fake.fail("kms describe-key", "AccessDeniedException", times=None)
        self.refuses({}, "alias/app could not be resolved")
        self.assertEqual(self.passes({name: KEY}, "could not check")[name], KEY)
