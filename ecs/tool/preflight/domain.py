"""The name that clients connect to: its hosted zone, its record and its certificate."""

import os
import shutil
import subprocess
import time

from .. import aws, private_certificate
from ..aws import Failed, Json
from .context import Context, items

DNS_TIMEOUT_SECONDS = 10
EXPIRY_WARNING_DAYS = 30

# Every private zone has this name server. Inside its VPC, such a zone hides a public one of the same name.
PRIVATE_NAME_SERVER = "ns-0.awsdns-00.com"

# RFC 5280's limit for a common name, which ACM applies to a certificate's first name.
MAX_CERTIFICATE_NAME = 64


def dns_name(name: str) -> str:
    return name.lower().removesuffix(".")


def is_emulated() -> bool:
    return bool(os.environ.get("AWS_ENDPOINT_URL"))


def name_servers(zone: str) -> set[str]:
    """The name servers that this machine's resolver finds for a zone. Raises Failed if it gives no verdict."""
    if is_emulated():
        raise Failed("AWS_ENDPOINT_URL is set, so the zone may not be in public DNS")
    if not shutil.which("dig"):
        raise Failed("dig is not installed")
    command = ["dig", "+noall", "+comments", "+answer", "-t", "NS", "-q", f"{zone}."]
    try:
        output = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=DNS_TIMEOUT_SECONDS
        ).stdout
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failed(f"dig: {error}") from None
    if "status: NOERROR" not in output and "status: NXDOMAIN" not in output:
        raise Failed("the DNS resolver failed or did not respond")
    records = [line.split() for line in output.splitlines() if not line.startswith(";")]
    return {dns_name(record[4]) for record in records if len(record) == 5 and record[3] == "NS"}


def check_zone(context: Context) -> None:
    if not (zone_id := context.usable("HostedZoneId")):
        return
    if not (reply := aws.find("route53", "get-hosted-zone", "--id", zone_id)):
        context.refuse("HostedZoneId", f"{zone_id} does not exist in this account; see 'aws route53 list-hosted-zones'")
        return
    zone, domain = dns_name(reply["HostedZone"]["Name"]), context.usable("DomainName")
    needs_certificate = not context.values["CertificateArn"]
    if domain and not f".{domain}".endswith(f".{zone}"):
        context.refuse("HostedZoneId", f"{zone_id} is the zone of {zone}, not of {domain}; correct it or DomainName")
    if needs_certificate and len(domain) > MAX_CERTIFICATE_NAME:
        context.refuse("DomainName", f"ACM allows {MAX_CERTIFICATE_NAME} characters; shorten it, or set CertificateArn")
    held = context.held("cluster")
    is_unchanged = all(
        held.get(name) == context.values[name] for name in ("DomainName", "HostedZoneId", "CertificateArn")
    )
    if reply["HostedZone"].get("Config", {}).get("PrivateZone"):
        check_private_zone(context, reply)
    elif needs_certificate and not is_unchanged:
        with context.checking(f"that {zone} is delegated to Route 53"):
            check_delegation(context, zone, reply)
    is_ours = dns_name(held.get("DomainName", "")) == domain and held.get("HostedZoneId") == zone_id
    if domain and context.is_valid("HostedZoneId") and not is_ours and (held or context.is_absent("cluster")):
        check_record(context, zone_id, zone, domain)


def check_private_zone(context: Context, reply: Json) -> None:
    zone_id, vpc = context.values["HostedZoneId"], context.usable("ExistingVpcId")
    if not context.values["CertificateArn"]:
        context.refuse(
            "HostedZoneId",
            f"{zone_id} is a private zone, in which ACM cannot validate a certificate; set CertificateArn, "
            "use a public zone, or clear DomainName and HostedZoneId to get a private name with Scheme=internal",
        )
    elif vpc and vpc not in [each.get("VPCId") for each in items(reply, "VPCs")]:
        context.warnings.append(
            f"the private zone {zone_id} is not associated with {vpc}, so the name will not resolve there"
        )


def check_delegation(context: Context, zone: str, reply: Json) -> None:
    """ACM validates through public DNS. In an undelegated zone, the cluster stack would wait for days."""
    expected = sorted(map(dns_name, reply.get("DelegationSet", {}).get("NameServers", [])))
    found = name_servers(zone)
    remedy = f"add NS records for {', '.join(expected)} at the registrar or in the parent zone, or set CertificateArn"
    if not expected or found.intersection(expected):
        return
    if PRIVATE_NAME_SERVER in found:
        context.warnings.append(
            f"this machine resolves {zone} through {', '.join(sorted(found))}; if public DNS does too, {remedy}"
        )
    else:
        context.refuse(
            "HostedZoneId", f"{zone} is not delegated to this zone, so ACM cannot validate a certificate; {remedy}"
        )


def check_record(context: Context, zone_id: str, zone: str, domain: str) -> None:
    reply = aws.call(
        "route53", "list-resource-record-sets", "--hosted-zone-id", zone_id, "--no-paginate",
        "--start-record-name", domain,
    )  # fmt: skip
    types = {each["Type"] for each in items(reply, "ResourceRecordSets") if dns_name(each["Name"]) == domain}
    if taken := types & ({"A", "CNAME"} if domain == zone else {"A", "CNAME", "NS"}):
        context.refuse(
            "DomainName", f"{domain} already has a record of type {min(taken)}; delete it or choose another name"
        )


def check_private_name(context: Context) -> None:
    if context.values["DomainName"] == private_certificate.domain(context.env) and context.region.startswith("us-gov-"):
        context.refuse("DomainName", "is required in GovCloud, where Cloud Map cannot create an alias of the ALB")


def covers(pattern: str, domain: str) -> bool:
    """A wildcard stands for exactly one label."""
    return dns_name(pattern) in (domain, f"*.{domain.partition('.')[2]}")


def certificate_names(context: Context, name: str, balancer: str) -> list[str]:
    """Checks the ACM certificate in a parameter, and returns its host names; none if it is unset or not found."""
    arn = context.usable(name)
    if ":acm:" not in arn:
        return []
    if (region := arn.split(":")[3]) != context.region:
        context.refuse(name, f"it is in {region}; the {balancer} needs a certificate in {context.region}")
        return []
    certificate = (aws.find("acm", "describe-certificate", "--certificate-arn", arn) or {}).get("Certificate")
    if not certificate:
        context.refuse(name, f"{arn} does not exist in this account; see 'aws acm list-certificates'")
        return []
    if certificate.get("Status") != "ISSUED":
        context.refuse(name, f"its status is {certificate.get('Status')}; validate, renew or replace it")
    elif (end := certificate.get("NotAfter")) and aws.seconds(end) - time.time() < EXPIRY_WARNING_DAYS * 86400:
        context.warnings.append(f"certificate {arn} expires within {EXPIRY_WARNING_DAYS} days; renew or replace it")
    return certificate.get("SubjectAlternativeNames") or [certificate.get("DomainName", "")]


def check_certificate(context: Context) -> None:
    names = certificate_names(context, "CertificateArn", "ALB")
    domain = context.usable("DomainName").partition(":")[0]
    if names and domain and not any(covers(each, domain) for each in names):
        remedy = "choose another one, or pass an empty CertificateArn= to have one created"
        context.refuse("CertificateArn", f"it is for {', '.join(names)}, not for {domain}; {remedy}")


def check_nlb_certificate(context: Context) -> None:
    if context.values["Resp"] == "tls":
        certificate_names(context, "RespCertificateArn", "NLB")
