"""Runs an activity as a step of the `workflow_grant` blocks that enclose it."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from typing import Any, Callable, NamedTuple, Optional

from temporalio import activity, worker
from temporalio.exceptions import ApplicationError

from .._barriers import raise_barriers_async
from .._calls import calls
from .._client import Client, ambient_client
from .._errors import GrantLost, UsageError
from .._grant import Grant
from .._hold import Hold
from ._attempts import attempt_of
from ._limit import cancellation_check
from ._wire import OLD_RUN, RUN_RESET, StepGrant, grants_in

#: Returns the plugin's barriers for a scope, or None if the plugin names none.
BarriersOf = Callable[[str], Optional[list[object]]]


class _Step(NamedTuple):
    """The calling activity as a step of one block."""

    grant: StepGrant
    barriers: list[object] | None
    #: In a process pool's child, the databases in which its parent has raised the barriers.
    fenced_databases: frozenset[str] | None = None

    def resumed(self, client: Client | None, barriers: list[object] | None) -> Hold:
        named = attempt_of(activity.info())
        position = self.grant["position"]
        return (client or ambient_client()).resume(
            self.grant["run_handle"],
            step=position["step"],
            attempt=named[1] if named else None,
            beside_from=position["beside_from"],
            given_up=position["given_up"],
            barriers=barriers,
        )


async def run_step(
    next: worker.ActivityInboundInterceptor,
    input: worker.ExecuteActivityInput,
    client: Client | None,
    barriers_of: BarriersOf,
) -> Any:
    """Resumes the grants in the activity's header, raises their barriers, and runs the activity."""
    steps = [_Step(grant, barriers_of(grant["scope"])) for grant in _grants_of(input)]
    if not steps:
        return await next.execute_activity(input)
    if is_in_process_pool(input):
        in_child = [await _fenced_for_child(step, client) for step in steps]
        return await next.execute_activity(wrapped(input, _run_blocking, None, None, in_child))
    if input.executor is not None:
        # A blocking activity resumes in its own thread. Otherwise a loss would cancel this task,
        # and free the activity's slot while its thread still runs.
        loop = asyncio.get_running_loop()
        return await next.execute_activity(wrapped(input, _run_blocking, client, loop, steps))
    async with AsyncExitStack() as grants:
        for step in steps:
            with _final_if_hopeless():
                resumed = step.resumed(client, step.barriers)
                _limit_if_local(await grants.enter_async_context(resumed))
        return await next.execute_activity(input)


def is_in_process_pool(input: worker.ExecuteActivityInput) -> bool:
    return input.executor is not None and not isinstance(input.executor, ThreadPoolExecutor)


def wrapped(
    input: worker.ExecuteActivityInput, wrapper: Callable[..., Any], *first: object
) -> worker.ExecuteActivityInput:
    """Makes the executor call `wrapper(*first, function, *arguments)` instead of the function."""
    run = functools.partial(wrapper, *first, input.fn)
    # Other interceptors read the function's name.
    functools.update_wrapper(run, input.fn, ("__module__", "__name__", "__qualname__"), ())
    return dataclasses.replace(input, fn=run)


@contextmanager
def _final_if_hopeless() -> Iterator[None]:
    """Stops Temporal's retries if the workflow's grant is gone, or the resume is invalid."""
    try:
        yield
    except UsageError as error:
        raise ApplicationError(str(error), type="UsageError", non_retryable=True) from None
    except GrantLost as lost:
        if not lost.detail.get("handle_ended"):
            raise
        message = (
            f"{lost.detail['message']}; what this run has read may be stale, so start a new run. "
            "If all workers were away for most of its TTL, give workflow_grant more `ttl`"
        )
        raise ApplicationError(message, type="GrantLost", non_retryable=True) from None


def _grants_of(input: worker.ExecuteActivityInput) -> list[StepGrant]:
    grants, run_id = grants_in(input.headers), activity.info().workflow_run_id
    if any("position" not in grant or "run_handle" not in grant for grant in grants):
        raise ApplicationError(OLD_RUN, type="UsageError", non_retryable=True)
    if any(grant["run_id"] != run_id for grant in grants):
        # The step's position predates the reset, so it would not end the old run's later steps.
        raise ApplicationError(
            "the workflow was reset, so it starts this activity again as a new step",
            run_id,
            type=RUN_RESET,
            non_retryable=True,
        )
    return grants


def _limit_if_local(grant: Grant) -> None:
    """A local activity has no attempt to end its grant. The SDK also cancels it at its time-out."""
    if activity.info().is_local:
        # If its workflow task is lost, the next one gives it the position of a later time.
        grant._lease.has_unstable_task = True
        calls().post(functools.partial(grant._lease.job.end_when, cancellation_check()))


async def _fenced_for_child(step: _Step, client: Client | None) -> _Step:
    """Raises the plugin's barriers here, because connections do not pass to another process.

    The child resumes the step once more. Its epoch is higher still, so the barriers hold for it.
    """
    if not step.barriers:
        return step
    with _final_if_hopeless():
        async with step.resumed(client, step.barriers) as grant:
            return _Step(step.grant, [], frozenset(grant._lease.fenced_databases))


def _run_blocking(
    client: Client | None,
    loop: asyncio.AbstractEventLoop | None,
    steps: Sequence[_Step],
    run: Callable[..., Any],
    *arguments: Any,
) -> Any:
    with ExitStack() as grants:
        for step in steps:
            with _final_if_hopeless():
                named: list[object] | None = None if step.barriers is None else []
                grant = grants.enter_context(step.resumed(client, named))
                if step.barriers or step.fenced_databases is not None:
                    # The plugin raises its barriers itself, so the empty list waives nothing.
                    grant._lease.waives_barriers = False
                grant._lease.fenced_databases.update(step.fenced_databases or ())
                _limit_if_local(grant)
                if loop and step.barriers:
                    # The plugin's barriers may be async, or bound to the worker's thread.
                    raising = raise_barriers_async(grant, step.barriers)
                    asyncio.run_coroutine_threadsafe(raising, loop).result()
        return run(*arguments)
