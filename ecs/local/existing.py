"""What a team has before it deploys gcache: a VPC, a self-managed PostgreSQL with pgbench's tables, and a secret.

None of it belongs to a stack. The database has its own CA, a port other than the default, a replica, and an owner
that may create roles but is no superuser.
"""

import json
import secrets
import shlex
import subprocess
from typing import Any
from urllib.parse import urlsplit

from . import certificates, where
from .database import OWN, Databases, Server
from .region import Region

CIDR = "10.30.0.0/16"
PRIMARY = "pgbench.example.internal"
REPLICA = "pgbench-replica.example.internal"
PORT = 5433
DATABASE = "pgbench"
OWNER = "bank"
READER = "gcache_reader"
SECRET = "bank/gcache-reader"


def create_network(region: Region) -> dict[str, str]:
    """Creates a VPC with a NAT gateway, three private subnets and the database's security group."""
    ec2 = region.client("ec2")
    vpc = ec2.create_vpc(CidrBlock=CIDR)["Vpc"]["VpcId"]
    for attribute in ("EnableDnsSupport", "EnableDnsHostnames"):
        ec2.modify_vpc_attribute(VpcId=vpc, **{attribute: {"Value": True}})

    def subnets(blocks: dict[str, str], **default_route: str) -> list[str]:
        table = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
        ec2.create_route(RouteTableId=table, DestinationCidrBlock="0.0.0.0/0", **default_route)
        created = []
        for zone, block in blocks.items():
            subnet = ec2.create_subnet(VpcId=vpc, CidrBlock=block, AvailabilityZone=f"us-east-1{zone}")["Subnet"]
            ec2.associate_route_table(RouteTableId=table, SubnetId=subnet["SubnetId"])
            region.subnets[subnet["SubnetId"]] = (block, zone)
            created.append(subnet["SubnetId"])
        return created

    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    (public,) = subnets({"a": "10.30.0.0/24"}, GatewayId=gateway)
    address = ec2.allocate_address(Domain="vpc")["AllocationId"]
    nat = ec2.create_nat_gateway(SubnetId=public, AllocationId=address)["NatGateway"]["NatGatewayId"]
    private = subnets({"a": "10.30.16.0/20", "b": "10.30.32.0/20", "c": "10.30.48.0/20"}, NatGatewayId=nat)
    group = ec2.create_security_group(VpcId=vpc, GroupName="bank-database", Description="PostgreSQL")["GroupId"]
    bastion = {"IpProtocol": "tcp", "FromPort": PORT, "ToPort": PORT, "IpRanges": [{"CidrIp": "10.30.0.0/24"}]}
    ec2.authorize_security_group_ingress(GroupId=group, IpPermissions=[bastion])
    return {"ExistingVpcId": vpc, "ExistingPrivateSubnets": ",".join(private), "DatabaseSecurityGroupId": group}


def create_database(databases: Databases) -> dict[str, str]:
    """Starts the primary and its replica. Account N has the balance N."""
    region = databases.region
    certificates.authority(region.folder, "pgbench-ca")
    certificates.server(region.folder, "pgbench", "pgbench-ca", f"DNS:{PRIMARY},DNS:{REPLICA}")
    options: dict[str, Any] = {"password": secrets.token_hex(16), "certificate": "pgbench", "port": PORT}
    databases.wal_level = "logical"
    primary = databases.external[PRIMARY] = Server(region, "a", name="primary", **options)
    password = secrets.token_hex(16)
    primary.run(
        f"create role {OWNER} login createrole password '{password}'",
        f"grant pg_monitor, pg_signal_backend to {OWNER}",
        f"create database {DATABASE} owner {OWNER}",
        f"revoke all on database {DATABASE} from public",
    )
    ca = region.folder / "pgbench-ca.pem"
    login, database = f"postgres://{OWNER}:{password}", f"{PORT}/{DATABASE}"
    by_address = f"{login}@{primary.address}:{database}?sslmode=require"
    subprocess.run(["pgbench", "--initialize", "--quiet", by_address], env=OWN, check=True, capture_output=True)
    primary.run("update pgbench_accounts set abalance = aid", database=DATABASE)
    databases.external[REPLICA] = Server(region, "b", follows=primary, **options)
    databases.owner_url = f"{login}@{PRIMARY}:{database}?sslmode=verify-full&sslrootcert={ca}"
    return {
        "DatabaseEndpoint": PRIMARY,
        "DatabasePort": str(PORT),
        "DatabaseName": DATABASE,
        "DatabaseReplicaEndpoints": REPLICA,
        "DatabaseCaFile": str(ca),
    }


def create_secret(region: Region) -> dict[str, str]:
    """Stores the reader's credentials under a customer KMS key. The role itself is left to the user."""
    key = region.client("kms").create_key(Description="secrets of the bank")["KeyMetadata"]["Arn"]
    credentials = json.dumps({"username": READER, "password": secrets.token_hex(16)})
    secret = region.secrets.create_secret(Name=SECRET, KmsKeyId=key, SecretString=credentials)
    return {"DatabaseSecretArn": secret["ARN"]}


def reader_password(region: Region) -> str:
    return str(json.loads(region.secret(SECRET))["password"])


def variables(databases: Databases) -> str:
    """Shell commands that set the variables of docs/aws.md, and point the AWS CLI at the local ECS.

    The roles' passwords go to a password file, which PGPASSFILE names.
    """
    primary, owner = databases.external[PRIMARY], urlsplit(str(databases.owner_url))
    passwords = where.folder() / "pgpass"
    passwords.touch(0o600)
    passwords.write_text(f"*:*:*:postgres:{primary.password}\n*:*:*:{owner.username}:{owner.password}\n")
    values = {
        "env": where.EXISTING,
        "in_vpc": "./justw ecs-local run",
        "host": f"{PRIMARY}:{PORT}",
        "name": DATABASE,
        "tls": owner.query,
        "admin": "postgres",
        "app": OWNER,
    }
    exported = where.environment(where.ports()) | {"PGPASSFILE": str(passwords)}
    # It would keep other programs from reaching their package registries.
    del exported["SSL_CERT_FILE"]
    del exported["PATH"]
    lines = [f"{name}={shlex.quote(value)}" for name, value in values.items()]
    lines += [f"export {name}={shlex.quote(value)}" for name, value in exported.items()]
    return "\n".join([*lines, f"export PATH={shlex.quote(str(where.HERE / 'bin'))}:$PATH"])


def create(region: Region, databases: Databases) -> str:
    """Creates everything once, fills in a copy of ecs/env/existing.json, and describes the result."""
    file = where.generated() / f"{where.EXISTING}.json"
    if not file.exists():
        presets = where.HERE.parent / "env"
        local = json.loads((presets / "local.json").read_text())
        # The local ECS has stand-ins for third-party images, and little memory.
        fitted = {name: value for name, value in local.items() if name.endswith(("Image", "Cpu", "Memory"))}
        created = create_network(region) | create_database(databases) | create_secret(region)
        values = json.loads((presets / "existing.json").read_text()) | created | fitted
        file.parent.mkdir(exist_ok=True)
        file.write_text(json.dumps(values, indent=2) + "\n")
    values = json.loads(file.read_text())
    return (
        f"VPC          {values['ExistingVpcId']} ({CIDR})\n"
        f"database     {PRIMARY}:{PORT}/{DATABASE}, with the replica {REPLICA}\n"
        f"secret       {values['DatabaseSecretArn']}\n"
        f"environment  {where.EXISTING}, in {file}"
    )
