"""Starts workflows, and pauses, resets or times out their activity as an operator can."""

from __future__ import annotations

import asyncio
import os
import threading
import uuid
from collections.abc import Coroutine
from contextlib import ExitStack
from datetime import timedelta
from typing import Any, TypeVar

from support import PATIENCE, until
from temporal_workflows import ACTIVITY_ID, NEVER, Plan, RunActivity
from temporalio.api.enums.v1 import PendingActivityState
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client
from temporalio.worker import Worker

from epochd.temporal import EpochdPlugin

T = TypeVar("T")
QUEUE = "workflows"
_AT_ONCE = timedelta(milliseconds=1)


class Temporal:
    """A Temporal client and the worker of `QUEUE`. Their thread ends when `stack` closes."""

    def __init__(self, stack: ExitStack, *activities: Any) -> None:
        self._loop = asyncio.new_event_loop()
        thread = threading.Thread(target=self._loop.run_forever)
        thread.start()
        stack.callback(self._loop.close)
        stack.callback(thread.join)
        stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
        self.client = self.wait(
            Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[EpochdPlugin()])
        )

        async def start_worker() -> Worker:
            # Debug mode turns off Temporal's deadlock detection, which a slow machine could
            # trigger.
            return await Worker(
                self.client,
                task_queue=QUEUE,
                workflows=[RunActivity],
                activities=activities,
                debug_mode=True,
            ).__aenter__()

        worker = self.wait(start_worker())
        stack.callback(lambda: self.wait(worker.__aexit__(None)))

    def wait(self, steps: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(steps, self._loop).result(PATIENCE)


class Run:
    def __init__(self, temporal: Temporal, plan: Plan, **options: Any) -> None:
        self._wait, self._service = temporal.wait, temporal.client.workflow_service
        self.handle = self._wait(
            temporal.client.start_workflow(
                RunActivity.run, plan, id=uuid.uuid4().hex, task_queue=QUEUE, **options
            )
        )
        self._execution: Any = {"workflow_id": self.handle.id}
        self._activity: Any = {
            "namespace": "default",
            "execution": self._execution,
            "id": ACTIVITY_ID,
        }

    def result(self) -> Any:
        return self._wait(self.handle.result())

    def is_attempt_running(self) -> bool:
        pending = self._wait(self.handle.describe()).raw_description.pending_activities
        return any(
            one.state == PendingActivityState.PENDING_ACTIVITY_STATE_STARTED for one in pending
        )

    def exceed_limit(self) -> None:
        self._update("start_to_close_timeout", start_to_close_timeout=_AT_ONCE)
        until(lambda: not self.is_attempt_running())

    def lift_limit(self) -> None:
        """Removes the activity's time-out.

        This also ends the back-off after a timed-out attempt.
        """
        self._update("start_to_close_timeout", start_to_close_timeout=NEVER)

    def time_out(self, next_queue: str) -> None:
        """Makes the server time out the running attempt.

        The next attempt does not start until `unpause` or `reset` is called.
        """
        self.exceed_limit()
        self.pause()
        self.lift_limit()
        self._update("task_queue.name", task_queue={"name": next_queue})

    def retry(self) -> None:
        """Starts the next attempt at once, and removes the back-off of all later ones."""
        self._update("retry_policy.initial_interval", retry_policy={"initial_interval": _AT_ONCE})

    def reset(self, **options: Any) -> None:
        self._wait(
            self._service.reset_activity(api.ResetActivityRequest(**self._activity, **options))
        )

    def pause(self) -> None:
        self._wait(self._service.pause_activity(api.PauseActivityRequest(**self._activity)))

    def unpause(self, **options: Any) -> None:
        self._wait(
            self._service.unpause_activity(api.UnpauseActivityRequest(**self._activity, **options))
        )

    def reset_workflow(self) -> None:
        """Resets the workflow to the end of its first workflow task."""
        request = api.ResetWorkflowExecutionRequest(
            namespace="default",
            workflow_execution=self._execution,
            workflow_task_finish_event_id=4,
            request_id=str(uuid.uuid4()),
        )
        self._wait(self._service.reset_workflow_execution(request))

    def _update(self, path: str, **options: Any) -> None:
        change: Any = {"activity_options": options, "update_mask": {"paths": [path]}}
        request = api.UpdateActivityOptionsRequest(**self._activity, **change)
        self._wait(self._service.update_activity_options(request))
