"""The parameter sets with which the templates are checked: the presets, and every condition's other branch."""

from .resolve import environment

# As long as the network template allows.
LONGEST_ENV = "long-environment"

EXISTING_VPC = {
    "ExistingVpcId": "vpc-0123456789abcdef0",
    "ExistingVpcCidr": "172.31.0.0/16",
    "ExistingPrivateSubnets": "subnet-0a000000000000001,subnet-0a000000000000002,subnet-0a000000000000003",
}
EXISTING_DATABASE = {
    "DatabaseEndpoint": "orders.cluster-abcdefghijkl.us-east-1.rds.amazonaws.com",
    "DatabaseName": "orders",
    "DatabaseSecretArn": "arn:aws:secretsmanager:us-east-1:123456789012:secret:orders/reader-AbCdEf",
    "DatabaseSecurityGroupId": "sg-0123456789abcdef0",
}
NLB = {"Resp": "tls", "NlbZones": "us-east-1a,us-east-1b,us-east-1c"}

SCENARIOS: dict[str, dict[str, str]] = {
    "dev": environment("dev"),
    "small": environment("small"),
    "large": {**environment("large"), "DatabaseIops": "12000"},
    "existing": {**environment("existing"), **EXISTING_VPC, **EXISTING_DATABASE, "DomainName": ""},
    "creation": {**environment("large"), "Started": "false", "DatabaseProtection": "false", "Replicas": "0"},
    "all options": {
        **environment("small"),
        "Env": LONGEST_ENV,
        "Egress": "endpoints",
        "Zones": "us-east-1b,us-east-1d,us-east-1f",
        "Replicas": "5",
        "LogicalReplication": "true",
        "OwnDatabaseCa": "true",
        "CertificateArn": "",
        "HostedZoneId": "Z0123456789ABCDEFGHIJ",
        "RunbookUrl": "https://example.com/runbooks.md",
        **NLB,
        "RespCertificateArn": "arn:aws:acm:us-east-1:123456789012:certificate/2",
        "RespClientCidr": "10.0.0.0/8",
    },
    "existing, all options": {
        **environment("existing"),
        **EXISTING_VPC,
        **EXISTING_DATABASE,
        "ExistingPublicSubnets": "subnet-0b000000000000001,subnet-0b000000000000002,subnet-0b000000000000003",
        "Scheme": "internet-facing",
        "Monitoring": "true",
        "DatabasePort": "6432",
        "DatabaseSecretKmsKeyArn": "arn:aws:kms:us-east-1:123456789012:key/01234567-89ab-cdef-0123-456789abcdef",
        "DatabaseReplicaEndpoints": "10.0.0.1,replica.example.com:5433",
        "OwnDatabaseCa": "true",
        **NLB,
    },
    "NLB without TLS": {**environment("small"), **NLB, "Resp": "tcp"},
    "existing VPC only": {**environment("large"), **EXISTING_VPC, "DomainName": "", "AlarmTopic": ""},
    "existing database only": {
        **environment("small"),
        **EXISTING_DATABASE,
        "DatabaseSecurityGroupId": "",
        "DatabaseSslMode": "require",
    },
}
