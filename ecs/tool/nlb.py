"""The optional Network Load Balancer for the Redis protocol, which is part of the frontends stack."""

from collections.abc import Mapping

from . import aws, stacks

PORT = 9379


def is_enabled(values: Mapping[str, str]) -> bool:
    return values.get("Resp", "off") != "off"


def zone_parameter(env: str, values: Mapping[str, str]) -> dict[str, str]:
    """NlbZones, from which the stack builds the zonal names. A template cannot look up the zone of a subnet."""
    subnets = (stacks.outputs(env, "network") or {}).get("PrivateSubnets")
    if not subnets or not is_enabled(values):
        return {}
    found = aws.call("ec2", "describe-subnets", "--subnet-ids", *subnets.split(","))["Subnets"]
    return {"NlbZones": ",".join(sorted(each["AvailabilityZone"] for each in found))}


def summary(env: str, values: Mapping[str, str], has_private_ca: bool) -> list[str]:
    """The lines of the deployment's summary that say how to connect."""
    if not is_enabled(values):
        return []
    name = stacks.output(env, "frontends", "NlbName")
    first, *others = stacks.output(env, "frontends", "RespEndpoints").split(",")
    options = "--tls " if values["Resp"] == "tls" else ""
    if options and has_private_ca and not values["RespCertificateArn"]:
        options += "--cacert ca.pem "
    return [
        f"  Redis    REDISCLI_AUTH=$TOKEN redis-cli {options}-h {name} -p {PORT} GET GROUP:KEY",
        f"  zones    {first}",
        *(f"           {each}" for each in others),
    ]
