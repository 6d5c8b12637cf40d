"""Asks Temporal's server whether it still waits for an activity's attempt."""

from __future__ import annotations

import asyncio
import math
from datetime import timedelta
from typing import Literal, NamedTuple

from temporalio import activity
from temporalio.api.activity.v1 import ActivityExecutionInfo, ActivityOptions
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import (
    ActivityExecutionStatus,
    PendingActivityState,
    WorkflowExecutionStatus,
)
from temporalio.api.workflow.v1 import PendingActivityInfo
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from ._attempts import unix_ms

#: How long an activity's start or its report may be delayed by this question.
ASK_SECONDS = 3.0
#: The states in which no attempt of a pending activity is running.
_IDLE = (
    PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED,
    PendingActivityState.PENDING_ACTIVITY_STATE_PAUSED,
)


class Terms(NamedTuple):
    """The terms on which Temporal waits for an attempt. A time-out of None or zero is none."""

    start_to_close: timedelta | None
    schedule_to_close: timedelta | None
    #: Whether the activity was asked to stop, by a cancellation or a pause.
    should_stop: bool = False

    @classmethod
    def at_start(cls, info: activity.Info) -> Terms:
        return cls(info.start_to_close_timeout, info.schedule_to_close_timeout)

    @classmethod
    def of(cls, options: ActivityOptions | ActivityExecutionInfo, state: int) -> Terms:
        return cls(
            options.start_to_close_timeout.ToTimedelta(),
            options.schedule_to_close_timeout.ToTimedelta(),
            state != PendingActivityState.PENDING_ACTIVITY_STATE_STARTED,
        )

    def seconds_for(self, info: activity.Info) -> float:
        """Returns how long the attempt may run from its start.

        A workflow's reset restarts the schedule-to-close time-out, but keeps the first scheduled
        time. So for a retry after a reset, the result is too low.
        """
        seconds = self.start_to_close.total_seconds() if self.start_to_close else math.inf
        if not self.schedule_to_close:
            return seconds
        since = info.scheduled_time
        if info.attempt == 1:
            since = max(since, info.current_attempt_scheduled_time)
        return min(seconds, (since + self.schedule_to_close - info.started_time).total_seconds())


async def is_awaited(temporal: Client | None, info: activity.Info) -> bool | None:
    """Whether Temporal waits for this attempt's outcome. None if the server does not say."""
    terms = await awaited_terms(temporal, info)
    return None if terms is None else terms is not False


async def awaited_terms(
    temporal: Client | None, info: activity.Info
) -> Terms | Literal[False] | None:
    """Like `is_awaited`, but returns the current terms in place of True."""
    if temporal is None:
        return None
    describe = _running_in_workflow if info.in_workflow else _running_alone
    try:
        running = await asyncio.wait_for(describe(temporal, info), ASK_SECONDS)
    except RPCError as error:
        return False if error.status == RPCStatusCode.NOT_FOUND else None
    except asyncio.TimeoutError:
        return None
    # Compare the start, not the count: a reset changes the count while the attempt still runs.
    if running is None or running.last_started_time.ToMilliseconds() > unix_ms(info.started_time):
        return False
    if isinstance(running, ActivityExecutionInfo):
        return Terms.of(running, running.run_state)
    if running.HasField("activity_options"):
        return Terms.of(running.activity_options, running.state)
    return Terms.at_start(info)


async def _running_in_workflow(temporal: Client, info: activity.Info) -> PendingActivityInfo | None:
    run = WorkflowExecution(workflow_id=info.workflow_id or "", run_id=info.workflow_run_id or "")
    request = api.DescribeWorkflowExecutionRequest(namespace=info.namespace, execution=run)
    answer = await temporal.workflow_service.describe_workflow_execution(request, retry=True)
    status = answer.workflow_execution_info.status
    is_open = status in (
        WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_RUNNING,
        WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_PAUSED,
    )
    for pending in answer.pending_activities if is_open else ():
        if pending.activity_id == info.activity_id and pending.state not in _IDLE:
            return pending
    return None


async def _running_alone(temporal: Client, info: activity.Info) -> ActivityExecutionInfo | None:
    request = api.DescribeActivityExecutionRequest(
        namespace=info.namespace, activity_id=info.activity_id, run_id=info.activity_run_id or ""
    )
    own = (await temporal.workflow_service.describe_activity_execution(request, retry=True)).info
    is_open = own.status == ActivityExecutionStatus.ACTIVITY_EXECUTION_STATUS_RUNNING
    return own if is_open and own.run_state not in _IDLE else None
