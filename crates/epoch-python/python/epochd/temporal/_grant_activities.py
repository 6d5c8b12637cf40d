"""The activities with which `workflow_grant` takes and releases its scope."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Iterator
from typing import Any, Callable

from temporalio import activity
from temporalio.client import AsyncActivityCancelledError, AsyncActivityHandle
from temporalio.converter import ActivitySerializationContext
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

from .._attempt import Attempt
from .._calls import log
from .._client import Client, ambient_client
from .._errors import AttemptReplaced, ScopeHeld, UsageError
from ._attempts import attempt_of_run
from ._renewals import renewing
from ._steps import BarriersOf
from ._wire import (
    ACQUIRE,
    FENCE,
    HEARTBEAT_SECONDS,
    RELEASE,
    WAIT_SECONDS_MAX,
    GrantRequest,
    ReleaseRequest,
    RunGrant,
)


class GrantActivities:
    """The three activities of one worker.

    Their signatures say `Any`, because the worker's data converter reads them. Before Python 3.12,
    pydantic's converter refuses a `typing.TypedDict`.
    """

    def __init__(self, client: Client | None, barriers_of: BarriersOf) -> None:
        self._client = client
        self._barriers_of = barriers_of
        #: The running waits. The event loop references its tasks only weakly.
        self._waits: set[asyncio.Task[None]] = set()
        self._is_renewing = False

    @classmethod
    def owner_of(cls, function: object) -> GrantActivities | None:
        owner = getattr(function, "__self__", None)
        return owner if isinstance(owner, cls) else None

    async def run_worker(self, worker: Worker, next: Callable[[Worker], Awaitable[None]]) -> None:
        """Runs the worker with one for renewals, even if its client has the plugin too."""
        if self._is_renewing:
            return await next(worker)
        self._is_renewing = True
        async with renewing(worker, self._client):
            await next(worker)

    @activity.defn(name=ACQUIRE)
    async def acquire(self, request: Any) -> Any:
        """Waits for the scope in the background, and completes asynchronously.

        If waits kept their activity slots, enough of them would starve the holder's steps.
        """
        wait = asyncio.create_task(self._wait_and_report(request))
        self._waits.add(wait)
        wait.add_done_callback(self._waits.discard)
        activity.raise_complete_async()

    @activity.defn(name=FENCE)
    async def fence(self) -> None:
        """Has nothing left to do: as for each step, the plugin resumes and raises the barriers."""

    @activity.defn(name=RELEASE)
    async def release(self, argument: Any) -> None:
        request: ReleaseRequest = argument
        client, scope = self._client or ambient_client(), request["scope"]
        if request["handle"] is not None:
            await client.arelease(request["handle"])
            return
        # The workflow has no handle, but its acquire may be waiting, or may just have succeeded. A
        # higher attempt ends either. If one workflow task scheduled both, their numbers can be
        # equal, so add 1.
        task, attempt = attempt_of_run(activity.info(), scope)
        with contextlib.suppress(ScopeHeld, AttemptReplaced), _forgotten(task, attempt + 1):
            async with client.grant(scope):
                pass

    async def _wait_and_report(self, request: GrantRequest) -> None:
        pending = _pending_activity()
        taking = asyncio.create_task(self._take(request, pending))
        beating = asyncio.create_task(_beat(pending))
        stopping = asyncio.create_task(activity.wait_for_worker_shutdown())
        tasks = (taking, beating, stopping)
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        try:
            if taking.cancelled():
                message = "the worker has shut down or stopped waiting; the retry waits again"
                await pending.fail(ApplicationError(message, type="Unavailable"))
            elif error := taking.exception():
                # The SDK logs only the failures of activities that it runs itself.
                log.warning("%r was not acquired: %s", request["scope"], error)
                await pending.fail(_failure(error, request))
            else:
                await pending.complete(taking.result())
        except RPCError as error:
            # Keep the scope even after NOT_FOUND, which is also the answer to a repeated
            # completion. If Temporal has no result, the activity's retry replaces this attempt.
            if error.status != RPCStatusCode.NOT_FOUND:
                log.warning("the wait for %r was not reported: %s", request["scope"], error)

    async def _take(self, request: GrantRequest, pending: AsyncActivityHandle) -> RunGrant:
        info, scope = activity.info(), request["scope"]
        wait: float = WAIT_SECONDS_MAX
        if request["wait_ms"] is not None:
            waited = (info.started_time - info.scheduled_time).total_seconds()
            wait = max(request["wait_ms"] / 1000 - max(waited, 0), 0)
        hold = (self._client or ambient_client()).grant(
            scope,
            wait=wait,
            ttl=request["ttl_ms"] / 1000,
            lock_delay=request["lock_delay_ms"] / 1000,
            metadata=request["metadata"],
            audience=request["audience"],
            signatures=request["signatures"],
            barriers=self._barriers_of(scope),
        )
        with _forgotten(*attempt_of_run(info, scope)):
            async with hold as grant:
                # A stale attempt, or a run that was terminated during the wait, would block the
                # scope for a whole TTL.
                if not await _is_wanted(pending):
                    raise ApplicationError("the workflow no longer waits for the scope")
                return RunGrant(run_handle=grant.detach(), run_id=info.workflow_run_id or "")


@contextlib.contextmanager
def _forgotten(task: str, number: int) -> Iterator[None]:
    """Assigns grants to an attempt that the cluster forgets with its session.

    Its number is a time, so each workflow would count as a retried task. Nothing needs the memory:
    a stale acquire learns from Temporal that it is not wanted, and releases the scope.
    """
    attempt = Attempt(task, number)
    attempt.is_remembered = False
    with attempt.applied():
        yield


def _pending_activity() -> AsyncActivityHandle:
    """Returns the calling activity's handle, which encodes payloads as the worker would."""
    info = activity.info()
    context = ActivitySerializationContext(
        namespace=info.namespace,
        workflow_id=info.workflow_id,
        workflow_type=info.workflow_type,
        activity_type=info.activity_type,
        activity_id=info.activity_id,
        activity_task_queue=info.task_queue,
        is_local=False,
    )
    pending = activity.client().get_async_activity_handle(task_token=info.task_token)
    return pending.with_context(context)


async def _beat(pending: AsyncActivityHandle) -> None:
    """Sends heartbeats until Temporal no longer wants the activity's result."""
    while True:
        await asyncio.sleep(HEARTBEAT_SECONDS)
        if not await _is_wanted(pending):
            return


async def _is_wanted(pending: AsyncActivityHandle) -> bool:
    """Sends a heartbeat. If Temporal does not answer, the activity counts as wanted."""
    try:
        await pending.heartbeat()
    except AsyncActivityCancelledError:
        return False
    except RPCError as error:
        return error.status != RPCStatusCode.NOT_FOUND
    return True


def _failure(error: BaseException, request: GrantRequest) -> Exception:
    has_run_out = isinstance(error, ScopeHeld) and request["wait_ms"] is not None
    is_final = has_run_out or isinstance(error, UsageError)
    return ApplicationError(str(error), type=type(error).__name__, non_retryable=is_final)
