"""Runs an activity as an attempt, and decides whether Temporal gets its outcome.

After an activity reset, the server can mistake an old attempt's report for the newer attempt's. So
an attempt that Temporal no longer waits for reports nothing, whatever it returns or raises.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Callable

from temporalio import activity, worker
from temporalio.client import Client as TemporalClient
from temporalio.exceptions import ApplicationError, CancelledError

from .._attempt import Attempt
from .._calls import log
from .._client import Client
from .._errors import GrantLost
from ._attempts import attempt_of
from ._deadline_watch import DeadlineWatch
from ._limit import ActivityLimit
from ._server import is_awaited
from ._steps import BarriersOf, is_in_process_pool, run_step, wrapped
from ._wire import OWN_ACTIVITIES, grants_in


class ActivityInbound(worker.ActivityInboundInterceptor):
    def __init__(
        self,
        next: worker.ActivityInboundInterceptor,
        temporal: TemporalClient | None,
        client: Client | None,
        barriers_of: BarriersOf,
    ) -> None:
        super().__init__(next)
        self._temporal = temporal
        self._run_step = functools.partial(run_step, client=client, barriers_of=barriers_of)

    async def execute_activity(self, input: worker.ExecuteActivityInput) -> Any:
        info = activity.info()
        named = attempt_of(info)
        if named is None or info.activity_type in OWN_ACTIVITIES:
            with _loss_as_cancellation():
                return await self._run_step(self.next, input)
        limit = ActivityLimit(info)
        attempt = Attempt(*named, limit)
        watch = DeadlineWatch(limit, self._temporal, info)
        try:
            with _loss_as_cancellation(), _unless_completed_later(watch.stop):
                await watch.start(limit)
                if is_in_process_pool(input):
                    return await self._run_in_pool(attempt, limit, input)
                return await self._run_here(attempt, limit, input)
        finally:
            await self._check_report(attempt, limit, is_step=bool(grants_in(input.headers)))

    async def _run_here(
        self, attempt: Attempt, limit: ActivityLimit, input: worker.ExecuteActivityInput
    ) -> Any:
        limit.bind()
        try:
            with attempt.applied(), _unless_completed_later(attempt.abandon_grants):
                return await self._run_step(self.next, input)
        finally:
            await attempt.ask_async()

    async def _run_in_pool(
        self, attempt: Attempt, limit: ActivityLimit, input: worker.ExecuteActivityInput
    ) -> Any:
        try:
            with limit.shared_with_child():
                return await self._run_step(_InChild(self.next, attempt, limit), input)
        except _ChildOutcome as outcome:
            attempt.replaced_by, attempt.doubt, attempt.given_up, result, error = outcome.args
        if error is not None:
            raise error
        return result

    async def _check_report(self, attempt: Attempt, limit: ActivityLimit, *, is_step: bool) -> None:
        """Returns if Temporal may get the activity's outcome. Otherwise raises in its place."""
        info, suspicion, error = activity.info(), _suspicion(attempt), sys.exc_info()[1]
        # A step's attempt has no task in the cluster, so it may not have heard of its retry.
        may_be_stale = is_step and (error is not None or limit.may_have_timed_out(info))
        if not suspicion and not may_be_stale:
            return
        is_waiting = await is_awaited(self._temporal, info)
        # If Temporal does not answer and the attempt is young, withholding its outcome could delay
        # the workflow for hours.
        if is_waiting is None and suspicion:
            is_waiting = not limit.may_have_timed_out(info)
        if is_waiting is False:
            cause = suspicion or "Temporal no longer waits for it"
            log.warning("%s reports nothing to Temporal: %s", attempt, cause, exc_info=error)
            activity.raise_complete_async()
        if attempt.replaced_by is not None:
            raise ApplicationError(
                f"Temporal waits for {attempt}, but {suspicion}; if its retries are refused too, "
                "check the clock of Temporal's server, and run `epochctl task clear` for the task",
                type="AttemptReplaced",
            )


@contextmanager
def _loss_as_cancellation() -> Iterator[None]:
    """Temporal would report a failure as such, and fail a workflow that it is cancelling."""
    try:
        yield
    except GrantLost as lost:
        if activity.is_cancelled():
            raise CancelledError(str(lost)) from lost
        raise


def _suspicion(attempt: Attempt) -> str | None:
    """Returns why Temporal may no longer wait for the attempt, or None if nothing suggests that."""
    if attempt.replaced_by is not None:
        return f"it was replaced by attempt {attempt.replaced_by}"
    if attempt.doubt is not None:
        return f"it may have been replaced ({attempt.doubt})"
    return attempt.given_up


class _ChildOutcome(Exception):  # noqa: N818 - no error
    """Carries a suspect attempt's state and outcome out of a process pool's child."""


class _InChild(worker.ActivityInboundInterceptor):
    """Applies the attempt in a process pool's child, which does not inherit the context."""

    def __init__(
        self, next: worker.ActivityInboundInterceptor, attempt: Attempt, limit: ActivityLimit
    ) -> None:
        super().__init__(next)
        self._first = (attempt, limit)

    async def execute_activity(self, input: worker.ExecuteActivityInput) -> Any:
        return await self.next.execute_activity(wrapped(input, _run_in_child, *self._first))


def _run_in_child(
    attempt: Attempt, limit: ActivityLimit, run: Callable[..., Any], *arguments: Any
) -> Any:
    limit.bind()
    result = None
    try:
        with attempt.applied(), _unless_completed_later(attempt.abandon_grants):
            result = run(*arguments)
    except BaseException as error:
        _raise_if_suspect(attempt, None, error)
        raise
    _raise_if_suspect(attempt, result, None)
    return result


def _raise_if_suspect(attempt: Attempt, result: object, error: BaseException | None) -> None:
    attempt.ask()
    if _suspicion(attempt):
        raise _ChildOutcome(attempt.replaced_by, attempt.doubt, attempt.given_up, result, error)


@contextmanager
def _unless_completed_later(end: Callable[[], None]) -> Iterator[None]:
    """Calls `end` after the block, unless the activity goes on in the background."""
    try:
        yield
    except BaseException as error:
        if not _completes_later(error):
            end()
        raise
    end()


def _completes_later(error: BaseException) -> bool:
    """Whether `error` comes from `raise_complete_async`, whose class the SDK does not export."""
    try:
        activity.raise_complete_async()
    except BaseException as sample:
        return isinstance(error, type(sample))
