"""A service: keeps as many tasks as are wanted, and replaces them when their definition changes."""

import secrets
import threading
import time

from . import scheduler

# How long a stack waits for a service, as CloudFormation does for three hours.
PATIENCE = 900


class Service:
    """A service as CloudFormation describes it."""

    def __init__(self, region, properties):
        self.region, self.name = region, properties["ServiceName"]
        self.wanted = int(properties.get("DesiredCount", 1))
        self.properties, self.definition = properties, region.definitions[properties["TaskDefinition"]]
        # The last definition that all tasks were healthy with.
        self.proven = self.proven_properties = None
        # Older tasks are replaced although their definition is the present one.
        self.renewed_at = 0
        self.begin_deployment()

    def begin_deployment(self):
        self.failures, self.rollout, self.why = 0, "IN_PROGRESS", ""
        self.deployment = f"ecs-svc/{secrets.randbelow(10**19)}"

    def change(self, definition=None, wanted=None, properties=None, is_forced=False):
        """Takes over what is given."""
        self.properties = properties or self.properties
        if wanted is not None:
            self.wanted = int(wanted)
        if definition and (definition is not self.definition or is_forced):
            self.definition = definition
            self.renewed_at = time.time() if is_forced else 0
            self.begin_deployment()

    def tasks(self):
        """Those that live and have not been asked to end."""
        return [task for task in list(self.region.tasks.values()) if task.service is self and not task.asked.is_set()]

    def is_new(self, task):
        return task.definition is self.definition and task.made_at >= self.renewed_at

    def seen(self):
        """The tasks as the scheduler sees them."""
        for task in self.tasks():
            task.has_served = task.has_served or task.is_healthy
        return [scheduler.Seen(task.name, task.zone, self.is_new(task), task.is_healthy, task.is_protected) for task in self.tasks()]

    def illness(self, task):
        """Why a task has to be replaced, if it has."""
        if task.health == "UNHEALTHY":
            return "container"
        grace = self.properties.get("HealthCheckGracePeriodSeconds", 0)
        is_ill = task.status == "RUNNING" and time.time() > task.made_at + grace and self.fails_checks(task)
        return "ELB" if is_ill else None

    def step(self):
        """Does what the scheduler says."""
        for task in self.tasks():
            if why := self.illness(task):
                task.has_failed = True
                task.ask_to_end(f"Task failed {why} health checks", "ServiceSchedulerInitiated")
        seen = self.seen()
        if self.rollout == "IN_PROGRESS" and scheduler.is_steady(self.wanted, seen):
            self.rollout, self.proven = "COMPLETED", self.definition
            self.proven_properties = self.properties
        if self.rollout == "IN_PROGRESS" and scheduler.breaks(self.wanted, self.failures):
            self.roll_back()
            return
        about = self.properties.get("DeploymentConfiguration", {})
        least, most = int(about.get("MinimumHealthyPercent", 100)), int(about.get("MaximumPercent", 200))
        follows = scheduler.follow(self.wanted, seen, least, most)
        for name in follows.ends:
            self.region.tasks[name].ask_to_end(f"Scaling activity initiated by deployment of {self.definition.name}", "ServiceSchedulerInitiated")
        # Whom the breaker has stopped starts nothing; what runs goes on.
        for _ in range(0 if self.rollout == "FAILED" else follows.starts):
            self.start()

    def start(self):
        zones = [zone for zone in self.region.zones if zone not in self.region.down]
        if zones:
            zone = scheduler.emptiest(zones, self.tasks())
            capacity = next((each["CapacityProvider"] for each in self.properties.get("CapacityProviderStrategy", [])), "FARGATE")
            self.region.start(self.definition, zone, f"service:{self.name}", capacity, self)

    def roll_back(self):
        """The circuit breaker: the last definition that worked comes back, if there is one."""
        self.why = f"ECS deployment circuit breaker: {self.failures} tasks of {self.definition.name} failed to start; last failure: {self.last_failure}"
        if self.proven and self.proven is not self.definition:
            why, self.definition, self.properties = self.why, self.proven, self.proven_properties
            self.begin_deployment()
            self.why = why
        else:
            self.rollout = "FAILED"
            self.wanted = self.wanted if self.proven else 0

    def has_lost(self, task):
        """Counts tasks that never became healthy."""
        if self.is_new(task) and task.has_failed and not task.has_served:
            self.failures += 1
            self.last_failure = f"{task.name}: {task.reason}"

    def wait(self):
        """Waits for the end of a deployment; fails if the breaker ended it."""
        wanted, end = self.definition, time.monotonic() + PATIENCE
        while time.monotonic() < end:
            if self.rollout == "FAILED" or self.definition is not wanted:
                raise RuntimeError(f"Resource handler returned message: {self.why}")
            if self.rollout == "COMPLETED":
                return
            time.sleep(0.1)
        raise TimeoutError(f"{self.name} did not reach a steady state within {PATIENCE} s")

    def end(self):
        """Ends all tasks and waits for that."""
        self.wanted = 0
        self.region.services.pop(self.name, None)
        # Another one may have been about to start.
        while living := [task for task in list(self.region.tasks.values()) if task.service is self and task.status != "STOPPED"]:
            for task in living:
                task.ask_to_end("Service is deleted", "ServiceSchedulerInitiated")
            time.sleep(0.1)

    # Where a task of a service is known.

    def registries(self):
        return [each["RegistryArn"].rsplit("/", 1)[1] for each in self.properties.get("ServiceRegistries", [])]

    def targets(self, task):
        """The load balancer and the registration of each target group of a task. A deleted group has none."""
        found = [(each["TargetGroupArn"], task.address, int(each["ContainerPort"])) for each in task.load_balancers]
        return [(balancer, target) for target in found if target[0] in (balancer := self.region.balancer_of(target[0])).groups]

    def register(self, task):
        for registry in self.registries():
            attributes = {"AWS_INSTANCE_IPV4": task.address, "AVAILABILITY_ZONE": f"us-east-1{task.zone}", "ECS_SERVICE_NAME": self.name}
            self.region.cloud_map.register_instance(ServiceId=registry, InstanceId=task.name, Attributes=attributes)
            self.tell_health(task)
        for balancer, target in self.targets(task):
            balancer.add(*target)
        if self.name == "monitoring":
            self.region.balancer.let_through("prometheus", task.address, 9090)

    def tell_health(self, task):
        for registry in self.registries():
            state = "HEALTHY" if task.health == "HEALTHY" else "UNHEALTHY"
            self.region.cloud_map.update_instance_custom_health_status(ServiceId=registry, InstanceId=task.name, Status=state)

    def deregister(self, task):
        """Takes it out of names at once, and out of the balancer when its requests have ended."""
        for registry in self.registries():
            self.region.cloud_map.deregister_instance(ServiceId=registry, InstanceId=task.name)
        drains = [threading.Thread(target=balancer.remove, args=target) for balancer, target in self.targets(task)]
        for each in drains:
            each.start()
        for each in drains:
            each.join()

    def fails_checks(self, task):
        """Whether a balancer has found it ill, or never well."""
        return any(balancer.is_ill(*target) for balancer, target in self.targets(task))

    def is_target_healthy(self, task):
        return all(balancer.is_healthy(*target) for balancer, target in self.targets(task))
