"""Lets the retry of a Temporal activity replace the attempt before it.

    Worker(client, task_queue="reports", activities=[write], plugins=[EpochdPlugin()])

Each grant that an activity takes then belongs to its attempt. A replaced attempt reports nothing to
Temporal, whatever it returns or raises: after an activity reset, the server would take its report
for that of the newer attempt.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import sys
import time
import unicodedata
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone
from typing import Any, Callable

try:
    from temporalio import activity, worker
    from temporalio.plugin import SimplePlugin
    from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner
except ImportError as error:
    raise ImportError(f"{error}; epochd.temporal needs the package's extra [temporal]") from error

from ._attempt import Attempt
from ._calls import log

__all__ = ["EpochdPlugin", "attempt_of"]

#: Three such parts fit into a task's name.
_PART_BYTES_MAX = 256
#: A number's last three digits are Temporal's own count.
_COUNTS = 1000
_UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


class EpochdPlugin(SimplePlugin):
    """For `plugins` of a `Worker`, or of the `Client` that workers use.

    It intercepts async activities, and those in threads or processes. It also passes this package
    through the workflow sandbox.
    """

    def __init__(self) -> None:
        super().__init__("epochd", interceptors=[_Interceptor()], workflow_runner=_passed_through)


def attempt_of(info: activity.Info) -> tuple[str, int] | None:
    """An activity's task and number. None for a local activity, whose attempts have no order.

    The task ends with the time at which the activity was first scheduled, because a run can use an
    activity id again. A reset sets Temporal's count back, so the number begins with the
    milliseconds since that time: 31250002 is Temporal's attempt 2, scheduled after 31.25 s.
    """
    # Workers in TypeScript, and of other releases, must compute the same.
    if info.is_local:
        return None
    run_id = info.workflow_run_id or info.activity_run_id or ""
    first_ms = _unix_ms(info.scheduled_time)
    later_ms = _unix_ms(info.current_attempt_scheduled_time) - first_ms
    if later_ms < 0:
        # If options change after a time-out, Temporal 1.31 schedules the retry in 1970. The start
        # is on the server's clock too, and precedes the scheduling of the next attempt.
        later_ms = max(_unix_ms(info.started_time) - first_ms, 0)
    task = f"temporal/{_part(info.namespace)}/{_part(run_id)}/{_part(info.activity_id)}/{first_ms}"
    return task, later_ms * _COUNTS + min(info.attempt, _COUNTS - 1)


class _Interceptor(worker.Interceptor):
    def intercept_activity(
        self, next: worker.ActivityInboundInterceptor
    ) -> worker.ActivityInboundInterceptor:
        return _Inbound(next)


class _Inbound(worker.ActivityInboundInterceptor):
    async def execute_activity(self, input: worker.ExecuteActivityInput) -> Any:
        named = attempt_of(activity.info())
        if named is None:
            return await self.next.execute_activity(input)
        attempt, started = Attempt(*named), time.monotonic()
        if input.executor is not None and not isinstance(input.executor, ThreadPoolExecutor):
            run = functools.partial(_run_in_process, attempt, started, input.fn)
            # Other interceptors read the function's name.
            functools.update_wrapper(run, input.fn, ("__module__", "__name__", "__qualname__"), ())
            return await self.next.execute_activity(dataclasses.replace(input, fn=run))
        with _silent_if_replaced(attempt, started), attempt.applied():
            try:
                with _abandoning_grants(attempt):
                    return await self.next.execute_activity(input)
            finally:
                await attempt.ask_async()


def _run_in_process(attempt: Attempt, started: float, run: Callable[..., Any], *args: Any) -> Any:
    """Temporal copies the context to a pool's threads, but not to its processes."""
    with _silent_if_replaced(attempt, started), attempt.applied():
        try:
            with _abandoning_grants(attempt):
                return run(*args)
        finally:
            attempt.ask()


@contextmanager
def _abandoning_grants(attempt: Attempt) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        if not _completes_later(error):
            attempt.abandon_grants()
        raise
    attempt.abandon_grants()


def _completes_later(error: BaseException) -> bool:
    """Such an activity goes on in the background. The SDK does not export the error's class."""
    try:
        activity.raise_complete_async()
    except BaseException as sample:
        return isinstance(error, type(sample))


@contextmanager
def _silent_if_replaced(attempt: Attempt, started: float) -> Iterator[None]:
    try:
        yield
    finally:
        if reason := _reason_for_silence(attempt, started):
            log.warning(
                "%s reports nothing to Temporal: %s", attempt, reason, exc_info=sys.exc_info()[1]
            )
            activity.raise_complete_async()


def _reason_for_silence(attempt: Attempt, started: float) -> str | None:
    if attempt.replaced_by is not None:
        return f"it was replaced by attempt {attempt.replaced_by}"
    if attempt.doubt is not None and _may_have_timed_out(activity.info(), started):
        return f"it may have been replaced ({attempt.doubt})"
    return None


def _may_have_timed_out(info: activity.Info, started: float) -> bool:
    """Before a time-out there is no retry, and silence could delay the workflow for hours."""
    # The first clock misses a pause before the interceptor ran. The second can be behind.
    ran = max(time.monotonic() - started, time.time() - info.started_time.timestamp())
    limits = (info.start_to_close_timeout, info.heartbeat_timeout)
    return any(ran >= limit.total_seconds() for limit in limits if limit)


def _passed_through(runner: worker.WorkflowRunner | None) -> worker.WorkflowRunner:
    """The sandbox would import a copy for each run, which its fork handlers would keep for good."""
    runner = runner or SandboxedWorkflowRunner()
    if not isinstance(runner, SandboxedWorkflowRunner):
        return runner
    restrictions = runner.restrictions.with_passthrough_modules("epochd")
    return dataclasses.replace(runner, restrictions=restrictions)


def _unix_ms(moment: datetime) -> int:
    return (moment - _UNIX_EPOCH) // timedelta(milliseconds=1)


def _part(text: str) -> str:
    has_control = any(unicodedata.category(character) == "Cc" for character in text)
    if has_control or len(text.encode()) > _PART_BYTES_MAX:
        return f"sha256-{hashlib.sha256(text.encode()).hexdigest()[:32]}"
    return text
