"""What `workflow_grant` puts into a workflow's history.

Running workflows replay these names and forms, and TypeScript workers share them. They must not
change.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import TypedDict

from temporalio.api.common.v1 import Payload

ACQUIRE = "epochd.acquire"
REISSUE = "epochd.reissue"
RELEASE = "epochd.release"
OWN_ACTIVITIES = (ACQUIRE, REISSUE, RELEASE)
#: The type of the error with which a step refuses a grant from another run of its workflow. The
#: error's only detail is the step's run id.
RUN_RESET = "EpochdRunReset"
#: How often a wait for a scope sends a heartbeat, in seconds, and how many may be missed. If the
#: waiting worker dies, another one takes over after that many.
HEARTBEAT_SECONDS = 5
HEARTBEATS_MISSED_MAX = 4
#: The longest wait that the cluster accepts.
WAIT_SECONDS_MAX = 24 * 3600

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


class ReissueRequest(GrantRequest):
    handle: str


class ReleaseRequest(TypedDict):
    scope: str
    handle: str | None


class RunGrant(TypedDict):
    """The result of `ACQUIRE` and `REISSUE`. `run_id` is the run that has made the handle."""

    handle: str
    run_id: str


class StepGrant(RunGrant):
    """A grant in the header of a step."""

    scope: str


def with_grants(headers: Mapping[str, Payload], grants: Sequence[StepGrant]) -> dict[str, Payload]:
    header = Payload(metadata={"encoding": b"json/plain"}, data=json.dumps(grants).encode())
    return {**headers, _HEADER: header}


def grants_in(headers: Mapping[str, Payload]) -> list[StepGrant]:
    """Returns the grants of the blocks that enclose a step, the outermost first."""
    return list(json.loads(headers[_HEADER].data)) if _HEADER in headers else []
