"""Lets the retry of a Temporal activity replace the attempt before it.

    Worker(client, task_queue="reports", activities=[write], plugins=[EpochdPlugin()])

Each grant that an activity takes then belongs to the activity's attempt. A replaced attempt reports
nothing to Temporal, whatever it returns or raises. Otherwise, after an activity reset, the server
would mistake that report for the newer attempt's.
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

#: The most bytes of a namespace, run id or activity id within a task's name. With this limit, all
#: three fit into the name.
_PART_BYTES_MAX = 256
#: The last three digits of an attempt's number hold Temporal's own attempt count.
_COUNTS = 1000
_UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


class EpochdPlugin(SimplePlugin):
    """Assigns each activity's grants to its attempt. Put it in a worker's or client's `plugins`.

    The plugin intercepts async activities, and activities in thread or process pools. It also
    passes this package through the workflow sandbox. Work that continues after
    `raise_complete_async()` must pass the result of `attempt_of` to its new grants.
    """

    def __init__(self) -> None:
        super().__init__("epochd", interceptors=[_Interceptor()], workflow_runner=_passed_through)


def attempt_of(info: activity.Info) -> tuple[str, int] | None:
    """Returns an activity's task and attempt number.

    Returns None for a local activity, whose attempts have no order.

    The task's name ends with the time at which the activity was first scheduled, because a run can
    reuse an activity id. An activity reset restarts Temporal's attempt count, so that count alone
    cannot be the attempt number. The number consists of the milliseconds from that first time until
    this attempt was scheduled, followed by three digits for the count. For example, 31250002 is
    Temporal's attempt 2, scheduled after 31.25 s.
    """
    # TypeScript workers and other releases of this package must compute the same task and number.
    if info.is_local:
        return None
    run_id = info.workflow_run_id or info.activity_run_id or ""
    first_ms = _unix_ms(info.scheduled_time)
    later_ms = _unix_ms(info.current_attempt_scheduled_time) - first_ms
    if later_ms < 0:
        # If an activity's options change after a time-out, Temporal 1.31 reports the retry as
        # scheduled in 1970. Use the start time instead: it is also on the server's clock, and
        # precedes the scheduling of the next attempt.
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
    """Runs an activity under `attempt` in a process pool, which does not inherit the context."""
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
    """Whether `error` comes from `raise_complete_async`, whose class the SDK does not export."""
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
    """Whether the activity has run long enough for Temporal to have timed it out and retried it.

    If not, it cannot have been replaced, and withholding its result could delay the workflow for
    hours.
    """
    # Take the larger of two measurements. The monotonic clock misses a pause before the interceptor
    # ran, and the wall clock can be behind the server's.
    ran = max(time.monotonic() - started, time.time() - info.started_time.timestamp())
    limits = (info.start_to_close_timeout, info.heartbeat_timeout)
    return any(ran >= limit.total_seconds() for limit in limits if limit)


def _passed_through(runner: worker.WorkflowRunner | None) -> worker.WorkflowRunner:
    """Exempts this package from the workflow sandbox.

    The sandbox would import a new copy of the package for each workflow run. No copy would ever be
    freed, because each one registers fork handlers.
    """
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
