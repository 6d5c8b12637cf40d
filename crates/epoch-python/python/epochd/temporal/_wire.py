"""What `workflow_grant` puts into a workflow's history.

Running workflows replay these names and forms, and TypeScript workers share them. They must not
change.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import TypedDict

from temporalio.api.common.v1 import Payload

from .._errors import upgrade_step

ACQUIRE = "epochd.acquire"
RELEASE = "epochd.release"
#: An empty step. It moves the pending steps to an epoch without those that were given up.
FENCE = "epochd.fence"
#: Stays pending while a block is open. Each attempt sends one keepalive.
RENEW = "epochd.renew"
#: The activities that are no steps.
OWN_ACTIVITIES = (ACQUIRE, RELEASE, RENEW)
#: The type of the benign error with which a renewal schedules the next one.
RENEWED = "EpochdRenewed"
RENEWALS_PER_TTL = 4
#: The type of the error with which a step refuses a grant from another run of its workflow. The
#: error's only detail is the step's run id.
RUN_RESET = "EpochdRunReset"
#: How often a wait for a scope sends a heartbeat, in seconds, and how many may be missed. If the
#: waiting worker dies, another one takes over after that many.
HEARTBEAT_SECONDS = 5
HEARTBEATS_MISSED_MAX = 4
#: The longest wait that the cluster accepts.
WAIT_SECONDS_MAX = 24 * 3600

OLD_RUN = (
    "a worker with epochd 0.2 has served this run, and its steps have no positions; finish or "
    "terminate such runs, stop the old workers, and start a new run "
    f"{upgrade_step('Number the steps of a run')}"
)

_HEADER = "epochd-grants"


class GrantRequest(TypedDict):
    """The argument of `ACQUIRE`. `wait_ms` is None for a wait without a limit."""

    scope: str
    ttl_ms: int
    wait_ms: int | None
    lock_delay_ms: int
    metadata: str
    audience: list[str]
    signatures: int


class ReleaseRequest(TypedDict):
    scope: str
    handle: str | None


class RenewRequest(TypedDict):
    handle: str
    ttl_ms: int


class RunGrant(TypedDict):
    """The result of `ACQUIRE`. `run_id` is Temporal's, of the last run known to use the grant.

    Version 0.2 has the key `handle`. So a step fails if a worker of each version takes part in it.
    """

    run_handle: str
    run_id: str


class Position(TypedDict):
    """A step's place in its block, as `Client.resume` takes it."""

    step: int
    beside_from: int
    given_up: list[int]


class StepGrant(RunGrant):
    """A grant in the header of a step."""

    scope: str
    position: Position


def renewal_queue(task_queue: str) -> str:
    """Returns the task queue of `RENEW`, for the blocks whose `ACQUIRE` runs on `task_queue`."""
    return f"{RENEW}/{task_queue}"


def with_grants(headers: Mapping[str, Payload], grants: Sequence[StepGrant]) -> dict[str, Payload]:
    header = Payload(metadata={"encoding": b"json/plain"}, data=json.dumps(grants).encode())
    return {**headers, _HEADER: header}


def grants_in(headers: Mapping[str, Payload]) -> list[StepGrant]:
    """Returns the grants of the blocks that enclose a step, the outermost first."""
    return list(json.loads(headers[_HEADER].data)) if _HEADER in headers else []
