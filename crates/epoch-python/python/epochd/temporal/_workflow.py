"""`workflow_grant`, and the interceptor that hands its grant to the workflow's activities.

This module runs in workflow code, so it does no I/O. Any change to the activities that it
schedules, or to their order, breaks the replay of running workflows.
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
from collections.abc import Awaitable, Iterable
from contextlib import AbstractAsyncContextManager, suppress
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, Callable, TypeVar, cast

from temporalio import worker, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError

from .. import _settings
from .._errors import UsageError
from .._settings import Duration, seconds
from ._positions import Positions
from ._wire import (
    ACQUIRE,
    FENCE,
    HEARTBEAT_SECONDS,
    HEARTBEATS_MISSED_MAX,
    OLD_RUN,
    OWN_ACTIVITIES,
    RELEASE,
    RENEW,
    RUN_RESET,
    WAIT_SECONDS_MAX,
    GrantRequest,
    RenewRequest,
    RunGrant,
    StepGrant,
    renewal_queue,
    with_grants,
)

Input = TypeVar("Input", worker.StartActivityInput, worker.StartLocalActivityInput)

#: For an unset limit, Temporal would take its namespace's default.
_ATTEMPTS_MAX = 2**31 - 1
#: The retries of this module's activities. The back-off is short, as others wait for the scope.
_RETRIES = RetryPolicy(maximum_interval=timedelta(seconds=10), maximum_attempts=_ATTEMPTS_MAX)
#: How long one attempt to release or to fence may take. It exceeds the client's default deadline.
_CALL_TIME = timedelta(seconds=20)
#: The bounds of a renewal's time-out, which is otherwise an eighth of the TTL.
_RENEWAL_TIME_MIN = timedelta(seconds=1)
_RENEWAL_TIME_MAX = _CALL_TIME

_run: ContextVar[WorkflowInbound | None] = ContextVar("epochd.run", default=None)
#: The `workflow_grant` blocks that enclose the caller, the outermost first.
_blocks: ContextVar[tuple[_Block, ...]] = ContextVar("epochd.blocks", default=())


def workflow_grant(
    scope: str,
    *,
    ttl: Duration = "5m",
    wait: Duration | None = None,
    lock_delay: Duration = 0,
    metadata: str = "",
    audience: str | Iterable[str] = (),
    signatures: int = 1,
    task_queue: str | None = None,
) -> AbstractAsyncContextManager[None, None]:
    """Holds `scope` for an `async with` block of workflow code.

    Each activity that the block starts gets the grant from `epochd.current_grant()`. Child
    workflows do not. Once an activity's retry or a later activity has begun, the guards in the
    plugin's `barriers` refuse the earlier attempt. Activities that overlap do not refuse each
    other.

    The workers renew the grant while the block is open, also during a timer or a back-off. The
    grant outlasts an absence of all workers for at least half of `ttl`. The scope is released
    however the block ends. If the run is terminated, the next run of its workflow id replaces it,
    and other workflows wait for the TTL.

    If another workflow holds the scope, the block waits, by default without a limit. After `wait`,
    it raises an `ActivityError` whose cause has the type `ScopeHeld`. Once the grant is lost, each
    activity fails without a retry, and its cause has the type `GrantLost`.

    `task_queue` names the workers that take, renew and release the scope, and defaults to the
    workflow's own queue. The other options are those of `Client.grant`.
    """
    request = GrantRequest(
        scope=_settings.scope(scope),
        ttl_ms=_ms(seconds("ttl", ttl, least=1)),
        wait_ms=None if wait is None else _ms(seconds("wait", wait)),
        lock_delay_ms=_ms(seconds("lock_delay", lock_delay)),
        metadata=_settings.text("metadata", metadata),
        audience=_settings.texts("audience", audience),
        signatures=_settings.signatures(signatures),
    )
    return _Block(request, task_queue)


class _Block:
    def __init__(self, request: GrantRequest, task_queue: str | None) -> None:
        self._request = request
        self._task_queue = task_queue
        self._scope = request["scope"]
        self._was_entered = False
        self._releasing: asyncio.Task[None] | None = None
        self._fencing: asyncio.Task[None] | None = None
        self._renewing: workflow.ActivityHandle[Any] | None = None
        self._positions = Positions()
        self._grant: RunGrant | None = None

    async def __aenter__(self) -> None:
        self._owner = self._begin()
        # Two blocks of one run share a task in the cluster, where the second would replace the
        # first. So they take turns here.
        self._turn = self._owner.turns.setdefault(self._scope, asyncio.Lock())
        await self._turn.acquire()
        if self._owner.is_ending:
            await _never()
        self._owner.open_blocks.append(self)
        try:
            self._grant = await workflow.execute_activity(
                ACQUIRE,
                self._request,
                task_queue=self._task_queue,
                start_to_close_timeout=timedelta(seconds=WAIT_SECONDS_MAX, hours=1),
                heartbeat_timeout=timedelta(seconds=HEARTBEAT_SECONDS * HEARTBEATS_MISSED_MAX),
                retry_policy=_RETRIES,
                summary=self._scope,
            )
        except (ActivityError, asyncio.CancelledError) as error:
            await self._release(error)
            raise
        self._start_renewals()
        # A task can outlive the block that started it, and then take that block's scope anew.
        _blocks.set((*(outer for outer in _blocks.get() if outer._scope != self._scope), self))

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        # The garbage collector closes the coroutine of an evicted run, outside its workflow.
        if not isinstance(error, GeneratorExit):
            _blocks.set(tuple(block for block in _blocks.get() if block is not self))
            await self._release(error)

    def _start_renewals(self) -> None:
        # The run's end may have begun to release the scope during the acquire.
        if self._grant is None or self._releasing or self.is_from_old_worker:
            return
        ttl_ms = self._request["ttl_ms"]
        ttl = timedelta(milliseconds=ttl_ms)
        self._renewing = workflow.start_activity(
            RENEW,
            RenewRequest(handle=self._grant["run_handle"], ttl_ms=ttl_ms),
            # A default id is a small number, which the workflow may give to an activity of its own.
            activity_id=f"{RENEW}/{next(self._owner.renewal_numbers)}",
            task_queue=renewal_queue(self._task_queue or workflow.info().task_queue),
            # Several renewals in a row can fail, or be lost with their workers, within the TTL.
            start_to_close_timeout=min(max(ttl / 8, _RENEWAL_TIME_MIN), _RENEWAL_TIME_MAX),
            retry_policy=RetryPolicy(
                initial_interval=ttl / 16, backoff_coefficient=1, maximum_attempts=_ATTEMPTS_MAX
            ),
            summary=self._scope,
        )
        self._renewing.add_done_callback(self._renewals_ended)

    def _renewals_ended(self, renewing: asyncio.Future[Any]) -> None:
        if renewing.cancelled():
            return
        # Read the error in any case, because an unread one would be logged.
        cause = renewing.exception() or "it has expired or was revoked"
        if not self._releasing:
            workflow.logger.warning("%r is no longer renewed: %s", self._scope, cause)

    def begin_step(self) -> StepGrant:
        assert self._grant is not None
        position = self._positions.begin(workflow.time_ns() // 1_000_000)
        return StepGrant(scope=self._scope, position=position, **self._grant)

    def end_step(self, sent: StepGrant, error: BaseException | None, *, is_local: bool) -> None:
        assert self._grant is not None
        if error is None:
            self._positions.succeed(sent["position"], is_local=is_local)
        else:
            self._positions.give_up(sent["position"])
        run_id = _run_after_reset(error)
        if run_id and run_id != self._grant["run_id"]:
            self._grant["run_id"] = run_id
            self._positions.reset()
        if self._needs_fence() and self._fencing is None:
            self._fencing = asyncio.create_task(self._fence())

    @property
    def is_from_old_worker(self) -> bool:
        return self._grant is not None and "run_handle" not in self._grant

    def _needs_fence(self) -> bool:
        return self._positions.needs_fence and not self._releasing and not self.is_from_old_worker

    async def _fence(self) -> None:
        """Runs empty steps, because the next real step may be far off."""
        _blocks.set((self,))
        # An empty step fails only for a cause that the block's other steps report too.
        with suppress(ActivityError):
            while self._needs_fence():
                await workflow.execute_activity(
                    FENCE,
                    task_queue=self._task_queue,
                    start_to_close_timeout=_CALL_TIME,
                    retry_policy=_RETRIES,
                    summary=self._scope,
                )
        self._fencing = None

    def _begin(self) -> WorkflowInbound:
        run = _run.get()
        if run is None:
            raise UsageError(
                "workflow_grant() works only in the workflows of a worker with EpochdPlugin; add "
                "plugins=[EpochdPlugin(barriers=[...])], or use client.grant() outside a workflow"
            )
        if self._was_entered:
            raise UsageError("this workflow_grant() was entered before; call it for each block")
        if any(other._scope == self._scope and not other._releasing for other in _blocks.get()):
            raise UsageError(
                f"an enclosing workflow_grant() holds {self._scope!r}, and this one would wait for "
                "it forever; remove one of them"
            )
        self._was_entered = True
        return run

    async def _release(self, error: BaseException | None) -> None:
        releasing = self.start_release()
        # An ordinary exception is a bug, which fails only the workflow task, and so discards the
        # release. If the release were awaited, it would enter the history, and the mended code
        # would not replay.
        if error is None or _ends_run(error):
            await asyncio.shield(releasing)

    def start_release(self) -> asyncio.Task[None]:
        """Schedules the release, unless that was done before."""
        if self._releasing is None:
            if self._renewing is not None:
                self._renewing.cancel()
            handle = self._grant.get("run_handle") if self._grant else None
            release = workflow.start_activity(
                RELEASE,
                {"scope": self._scope, "handle": handle},
                task_queue=self._task_queue,
                start_to_close_timeout=_CALL_TIME,
                # After a TTL, the scope is free without a release.
                schedule_to_close_timeout=timedelta(milliseconds=self._request["ttl_ms"]),
                retry_policy=_RETRIES,
                summary=self._scope,
            )
            self._releasing = asyncio.create_task(self._finish(release))
        return self._releasing

    async def _finish(self, release: workflow.ActivityHandle[Any]) -> None:
        try:
            await release
        except ActivityError as error:
            workflow.logger.warning(
                "%r stays held until its TTL ends: %s", self._scope, error.cause
            )
        finally:
            self._owner.open_blocks.remove(self)
            self._turn.release()


class WorkflowInbound(worker.WorkflowInboundInterceptor):
    """The state that the `workflow_grant` blocks of one run share."""

    def __init__(self, next: worker.WorkflowInboundInterceptor) -> None:
        super().__init__(next)
        self.turns: dict[str, asyncio.Lock] = {}
        #: The blocks that have got their turn, and whose release has not ended.
        self.open_blocks: list[_Block] = []
        #: Whether the run has its outcome, and only waits for releases.
        self.is_ending = False
        self.renewal_numbers = itertools.count(1)

    def init(self, outbound: worker.WorkflowOutboundInterceptor) -> None:
        super().init(_Outbound(outbound))

    async def execute_workflow(self, input: worker.ExecuteWorkflowInput) -> Any:
        _run.set(self)
        result = await self._ending_on_error(super().execute_workflow(input))
        await self._end_run()
        return result

    async def handle_signal(self, input: worker.HandleSignalInput) -> None:
        _run.set(self)
        # If the signal came first, `set_signal_handler` starts the handler in the caller's context.
        _blocks.set(())
        await self._ending_on_error(super().handle_signal(input))

    async def handle_update_handler(self, input: worker.HandleUpdateInput) -> Any:
        _run.set(self)
        return await super().handle_update_handler(input)

    async def _ending_on_error(self, work: Awaitable[Any]) -> Any:
        try:
            return await work
        except BaseException as error:
            if _ends_run(error):
                await self._end_run()
            raise

    async def _end_run(self) -> None:
        """Releases the open blocks, because Temporal runs no more of their code after the end."""
        # The first outcome counts, as it would without this wait. The releases can cause others.
        if self.is_ending:
            await _never()
        self.is_ending = bool(self.open_blocks)
        for block in self.open_blocks:
            block.start_release()
        while self.open_blocks:
            with suppress(asyncio.CancelledError):
                await workflow.wait_condition(lambda: not self.open_blocks)


class _Outbound(worker.WorkflowOutboundInterceptor):
    def start_activity(self, input: worker.StartActivityInput) -> workflow.ActivityHandle[Any]:
        return _start_step(super().start_activity, input)

    def start_local_activity(
        self, input: worker.StartLocalActivityInput
    ) -> workflow.ActivityHandle[Any]:
        return _start_step(super().start_local_activity, input)


def _start_step(
    start: Callable[[Input], workflow.ActivityHandle[Any]], input: Input
) -> workflow.ActivityHandle[Any]:
    """Starts an activity with the enclosing grants, and starts it again if it reports a reset."""
    blocks = _blocks.get()
    if not blocks or input.activity in OWN_ACTIVITIES:
        return start(input)

    is_local = isinstance(input, worker.StartLocalActivityInput)

    def send() -> workflow.ActivityHandle[Any]:
        grants = [block.begin_step() for block in blocks]

        def end(error: BaseException | None) -> None:
            for block, sent in zip(blocks, grants):
                block.end_step(sent, error, is_local=is_local)

        try:
            step = start(dataclasses.replace(input, headers=with_grants(input.headers, grants)))
        except Exception as error:
            end(error)
            raise
        # This callback comes first, so the blocks learn of the end before the workflow's code does.
        step.add_done_callback(
            lambda _: end(asyncio.CancelledError() if step.cancelled() else step.exception())
        )
        return step

    async def result(step: workflow.ActivityHandle[Any]) -> Any:
        while True:
            try:
                return await step
            except (ActivityError, ApplicationError) as error:
                if _run_after_reset(error) is None:
                    raise
            if any(block.is_from_old_worker for block in blocks):
                # The history goes on with an activity that this version lacks. Unlike a failure,
                # this error is reported instead of that mismatch.
                raise RuntimeError(OLD_RUN)
            step = send()

    first = send()
    task = asyncio.create_task(result(first))
    # A task that is cancelled before it has run cannot pass the cancellation on itself.
    task.add_done_callback(lambda _: task.cancelled() and not first.done() and first.cancel())
    # An activity's handle is a task without further members.
    return cast("workflow.ActivityHandle[Any]", task)


def _run_after_reset(error: BaseException | None) -> str | None:
    """If a step has failed because its workflow was reset, returns the new run's id."""
    # A local activity's failure comes without an `ActivityError` around it.
    cause = error.cause if isinstance(error, ActivityError) else error
    is_reset = isinstance(cause, ApplicationError) and cause.type == RUN_RESET
    return str(cast(ApplicationError, cause).details[0]) if is_reset else None


def _ends_run(error: BaseException) -> bool:
    """Whether `error` ends the run if nothing catches it."""
    if isinstance(error, Exception):
        return workflow.is_failure_exception(error)
    return isinstance(error, (asyncio.CancelledError, workflow.ContinueAsNewError))


async def _never() -> None:
    """Waits until the run has ended."""
    while True:
        with suppress(asyncio.CancelledError):
            await workflow.wait_condition(lambda: False)


def _ms(seconds: float) -> int:
    return round(seconds * 1000)
