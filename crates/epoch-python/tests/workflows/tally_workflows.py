"""A workflow that reads a tally in one step, and writes that value plus 1 in the next."""

from __future__ import annotations

from datetime import timedelta
from typing import Any, TypedDict

from temporalio import workflow
from temporalio.common import RetryPolicy

from epochd.temporal import workflow_grant

#: The task queue of all activities. A workflow's steps can so run in the other language.
STEPS = "steps"
#: The TTL outlasts a step's time-out and that of its retry, so most runs survive a killed worker.
_TTL = "12s"
_STEP: dict[str, Any] = {
    "task_queue": STEPS,
    "start_to_close_timeout": timedelta(seconds=4),
    "retry_policy": RetryPolicy(timedelta(seconds=0.1), maximum_interval=timedelta(seconds=1)),
}


class Reading(TypedDict):
    """A tally's value, and the position of its read in the journal."""

    position: int
    value: int


@workflow.defn(name="addOne")
class AddOne:
    @workflow.run
    async def run(self, tally: str) -> int:
        async with workflow_grant(f"tallies/{tally}", ttl=_TTL, task_queue=STEPS):
            reading: Reading = await workflow.execute_activity("read", tally, **_STEP)
            await workflow.execute_activity("write", args=[tally, reading], **_STEP)
            return reading["position"]


@workflow.defn(name="addOne")
class AddOneWithTwoGrants:
    """A planted bug: another workflow can get the scope between the two steps."""

    @workflow.run
    async def run(self, tally: str) -> int:
        async with workflow_grant(f"tallies/{tally}", ttl=_TTL, task_queue=STEPS):
            reading: Reading = await workflow.execute_activity("read", tally, **_STEP)
        async with workflow_grant(f"tallies/{tally}", ttl=_TTL, task_queue=STEPS):
            await workflow.execute_activity("write", args=[tally, reading], **_STEP)
        return reading["position"]
