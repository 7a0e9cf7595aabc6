"""Decides whether one part of `just ecs-week` passed."""

from collections.abc import Iterator, Mapping
from typing import Any

# The share of requests that may fail; none in any other part. The two recoveries start from a total outage and fail by
# timeout if service does not return.
FAILURE_LIMITS = {"recover": 1.0, "restore": 1.0}


def problems(result: Mapping[str, Any]) -> Iterator[str]:
    """Yields each reason why a part's result is a failure."""
    name = result["name"]
    if not result["requests"] or not result["verified_keys"]:
        yield f"{name}: no response was verified"
    if result["different"]:
        yield f"{name}: {result['different']} values differ from the database"
    if result["failed"] > FAILURE_LIMITS.get(name, 0) * result["requests"]:
        yield f"{name}: {result['failed']} of {result['requests']} requests failed"
    if result.get("failed of them"):
        yield f"{name}: {result['failed of them']} requests of the additional load failed"
