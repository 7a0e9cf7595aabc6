"""Finds every problem that would stop a deployment, before anything is created.

The checks only read. One that is denied or fails is a warning, because the deployment may not need that permission.
"""

import shutil
from collections.abc import Mapping

from .. import aws, database, images, parameters, private_certificate
from ..aws import Lacking
from ..parameters import Values
from . import account, domain, network, origin, quotas, rules
from .account import create_service_linked_roles
from .context import Context

__all__ = ["check", "check_groups", "check_scale", "create_service_linked_roles"]

# The checks that call AWS, by what a warning calls them.
REMOTE_CHECKS = {
    "the Fargate quotas": quotas.check_fargate,
    "the service-linked roles": account.check_roles,
    "the availability zones": network.choose_zones,
    "the VPC's DNS settings": network.check_vpc,
    "the subnets and their routes": network.check_subnets,
    "the VPC quota": quotas.check_vpcs,
    "the Elastic IP quota": quotas.check_addresses,
    "the hosted zone": domain.check_zone,
    "the certificate": domain.check_certificate,
    "the NLB's certificate": domain.check_nlb_certificate,
    "the existing database": origin.check_existing,
    "DatabaseClass": origin.check_instance_class,
    "AlarmTopic": account.check_topic,
    "the private name": domain.check_private_name,
}

NAME_CHECKS = {
    "the stacks' names": account.check_stacks,
    "the repository's name": account.check_repository,
    "the log group's name": account.check_cluster,
    "the secrets' names": account.check_secrets,
    "the RDS instances' names": account.check_instances,
}


def check(env: str, values: Mapping[str, str], groups_file: str | None = None, *, needs_images: bool = True) -> Values:
    """Prints warnings, and raises one Lacking with every problem. Without credentials it still lists the local ones.

    `values` is the result of parameters.load. Returns the effective values: the defaults, overridden by the deployed
    values, overridden by `values`, with those that are looked up. Images are present only if they are given.
    """
    context = Context(env, {**values, "Env": env})
    connect(context)
    rules.normalize(context)
    rules.merge(context)
    rules.warn_about_kept(context)
    rules.check_constraints(context)
    rules.check_formats(context)
    rules.check_sizes(context)
    rules.check_existing(context)
    rules.check_exposure(context)
    rules.check_access(context)
    rules.check_nlb(context)
    rules.check_changes(context)
    rules.check_logical_replication(context)
    origin.check_endpoints(context)
    with context.checking("DatabaseCaFile"):
        origin.check_ca(context)
    if groups_file is not None:
        read_groups(context, groups_file)
    check_machine(context, needs_images)
    if context.region:
        for what, run in {**REMOTE_CHECKS, **(NAME_CHECKS if context.is_valid("Env") else {})}.items():
            with context.checking(what):
                run(context)
    context.finish()
    return rules.final_values(context)


def connect(context: Context) -> None:
    """Sets the region and reads the stacks, or reports what is missing to reach AWS."""
    try:
        aws.need()
    except Lacking as lacking:
        lines = str(lacking).splitlines()
        context.problems += [line.strip() for line in lines[1:] or lines]
        return
    context.region = aws.region()
    context.read_stacks()


def check_machine(context: Context, needs_images: bool) -> None:
    values = context.values
    if private_certificate.is_needed(values) and not shutil.which("openssl"):
        context.problems.append("openssl: install it to create the private name's certificate, or set CertificateArn")
    if not needs_images:
        return
    copied = ["Image", *(images.OTHERS if context.has_monitoring else ["AwsCliImage"])]
    if not all(values.get(name) for name in copied) and not shutil.which("skopeo"):
        context.problems.append(f"skopeo: {aws.HOW['skopeo']}")
    if not values.get("Image"):
        with context.checking("this machine"):
            images.check_machine()


def read_groups(context: Context, file: str) -> None:
    try:
        database.read_groups(file)
    except database.UnparsedGroups as unparsed:
        context.warnings.append(f"could not check the groups: {unparsed}")
    except Lacking as lacking:
        context.problems.append(str(lacking))


def check_groups(file: str) -> None:
    """Raises Lacking if a groups file cannot be stored or parsed."""
    context = Context("", {})
    read_groups(context, file)
    context.finish()


def check_scale(env: str, values: Mapping[str, str]) -> None:
    """Raises Lacking if the nodes cannot take the changes in `values`, or the environment's file cannot record them."""
    context = Context(env, dict(values))
    context.read_stacks()
    rules.merge(context)
    if context.stacks is not None and not context.held("nodes"):
        raise Lacking(f"environment {env} has no nodes stack; run './justw deploy {env}' first")
    with context.checking("the environment's file"):
        parameters.read(parameters.path(env))
    if context.stacks is not None:
        context.values = {name: context.values[name] for name in (*quotas.SIZES, "Memory", "FrontendMemory")}
        context.values["Monitoring"] = "true" if context.held("monitoring") else "false"
        rules.check_constraints(context)
        rules.check_sizes(context)
        with context.checking("the Fargate quotas"):
            quotas.check_fargate(context)
    context.finish()
