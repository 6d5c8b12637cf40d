"""Runs an activity under the grants of the `workflow_grant` blocks that enclose it."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from typing import Any, Callable

from temporalio import activity, worker
from temporalio.exceptions import ApplicationError

from .._calls import calls
from .._client import Client, ambient_client
from .._errors import GrantLost
from .._grant import Grant
from ._limit import cancellation_check
from ._wire import RUN_RESET, grants_in


async def run_step(
    next: worker.ActivityInboundInterceptor,
    input: worker.ExecuteActivityInput,
    client: Client | None,
) -> Any:
    """Resumes the grants in the activity's header, if it has any, and runs the activity."""
    handles = _handles_of(input)
    if not handles:
        return await next.execute_activity(input)
    if input.executor is not None:
        # A blocking activity resumes in its own thread. Otherwise a loss would cancel this task,
        # and free the activity's slot while its thread still runs.
        own = None if is_in_process_pool(input) else client
        return await next.execute_activity(wrapped(input, _run_blocking, own, handles))
    async with AsyncExitStack() as grants:
        for handle in handles:
            with final_if_lost():
                resumed = (client or ambient_client()).resume(handle)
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
def final_if_lost() -> Iterator[None]:
    """Stops Temporal's retries if the cluster says that the workflow's grant is gone."""
    try:
        yield
    except GrantLost as lost:
        if not lost.detail.get("handle_ended"):
            raise
        message = (
            f"{lost.detail['message']}; what this run has read may be stale, so start a new run. "
            "If it paused between steps for longer than its TTL, give workflow_grant more `ttl`"
        )
        raise ApplicationError(message, type="GrantLost", non_retryable=True) from None


def _handles_of(input: worker.ExecuteActivityInput) -> list[str]:
    grants, run_id = grants_in(input.headers), activity.info().workflow_run_id
    if any(grant["run_id"] != run_id for grant in grants):
        # A reset has copied the handle from the old run, whose steps may still be running.
        raise ApplicationError(
            "the workflow was reset, so it takes the next epoch and then repeats this step",
            run_id,
            type=RUN_RESET,
            non_retryable=True,
        )
    return [grant["handle"] for grant in grants]


def _limit_if_local(grant: Grant) -> None:
    """A local activity has no attempt to end its grant. The SDK also cancels it at its time-out."""
    if activity.info().is_local:
        calls().post(functools.partial(grant._lease.end_when, cancellation_check()))


def _run_blocking(
    client: Client | None, handles: list[str], run: Callable[..., Any], *arguments: Any
) -> Any:
    with ExitStack() as grants:
        for handle in handles:
            with final_if_lost():
                _limit_if_local(grants.enter_context((client or ambient_client()).resume(handle)))
        return run(*arguments)
