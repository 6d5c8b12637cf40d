"""Asks Temporal's server whether it still waits for an activity's attempt."""

from __future__ import annotations

import asyncio
from datetime import timedelta

from temporalio import activity
from temporalio.api.activity.v1 import ActivityExecutionInfo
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
_ASK_TIME = timedelta(seconds=3)
#: The states in which no attempt of a pending activity is running.
_IDLE = (
    PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED,
    PendingActivityState.PENDING_ACTIVITY_STATE_PAUSED,
)


async def is_awaited(temporal: Client | None, info: activity.Info) -> bool | None:
    """Whether Temporal waits for this attempt's outcome. None if the server does not say."""
    if temporal is None:
        return None
    describe = _running_in_workflow if info.in_workflow else _running_alone
    try:
        running = await asyncio.wait_for(describe(temporal, info), _ASK_TIME.total_seconds())
    except RPCError as error:
        return False if error.status == RPCStatusCode.NOT_FOUND else None
    except asyncio.TimeoutError:
        return None
    # Compare the start, not the count: a reset changes the count while the attempt still runs.
    return running is not None and (
        running.last_started_time.ToMilliseconds() <= unix_ms(info.started_time)
    )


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
