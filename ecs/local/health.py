"""The ALB's target health rules, without I/O."""

import dataclasses
from collections.abc import Mapping
from typing import Any

# An address and a port.
Target = tuple[str, int]


@dataclasses.dataclass(frozen=True)
class HealthCheck:
    """A target group's health check. Times are in seconds."""

    path: str
    interval: float
    timeout: float
    healthy_threshold: int
    unhealthy_threshold: int
    # None is the target's own port.
    port: int | None = None

    @classmethod
    def of(cls, properties: Mapping[str, Any]) -> "HealthCheck":
        """Reads a target group's CloudFormation properties, with AWS's defaults."""
        port = properties.get("HealthCheckPort", "traffic-port")
        return cls(
            path=properties.get("HealthCheckPath", "/"),
            interval=float(properties.get("HealthCheckIntervalSeconds", 30)),
            timeout=float(properties.get("HealthCheckTimeoutSeconds", 5)),
            healthy_threshold=int(properties.get("HealthyThresholdCount", 5)),
            unhealthy_threshold=int(properties.get("UnhealthyThresholdCount", 2)),
            port=None if port == "traffic-port" else int(port),
        )


@dataclasses.dataclass(frozen=True)
class Health:
    """What one load balancer node knows about one target. A new target is not healthy."""

    is_healthy: bool = False
    # Consecutive checks that contradict `is_healthy`.
    streak: int = 0

    def after(self, has_passed: bool, check: HealthCheck) -> "Health":
        """The state after one more check."""
        if has_passed == self.is_healthy:
            return Health(self.is_healthy)
        threshold = check.healthy_threshold if has_passed else check.unhealthy_threshold
        return Health(has_passed) if self.streak + 1 >= threshold else Health(self.is_healthy, self.streak + 1)


def routable(targets: Mapping[Target, Health]) -> set[Target]:
    """The targets that receive requests: the healthy ones, or all if none is healthy."""
    return {target for target, health in targets.items() if health.is_healthy} or set(targets)
