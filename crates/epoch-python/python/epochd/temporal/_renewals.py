"""Renews the grants of open `workflow_grant` blocks, on a second worker beside the user's.

A block has one pending activity, whose every attempt sends one keepalive and then fails on purpose.
Retries add no events to a history, and a closed run gets none. The activity has a task queue of its
own, so that neither busy slots nor a backlog of the user's activities can delay it.
"""

from __future__ import annotations

import asyncio
import threading
import uuid
from collections.abc import AsyncIterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any, Callable

from temporalio import activity
from temporalio.client import Client as TemporalClient
from temporalio.common import WorkerDeploymentVersion
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.worker import PollerBehaviorAutoscaling, Worker, WorkerDeploymentConfig

from .._calls import awaitable
from .._client import Client, ambient_client
from ._wire import RENEW, RENEWALS_PER_TTL, RENEWED, RenewRequest, renewal_queue

#: As many polls as the SDK's default, and more when many blocks are open.
_POLLS = PollerBehaviorAutoscaling(minimum=5, initial=5, maximum=20)
#: How often the second worker checks whether the first has a new client, or has lost its thread.
_FOLLOW_SECONDS = 1


@asynccontextmanager
async def renewing(worker: Worker, client: Client | None) -> AsyncIterator[None]:
    """Serves the renewals of the blocks on `worker`'s task queue. A fatal error stops `worker`.

    The second worker has its own thread and event loop. The user's loop may be blocked, and its end
    would cancel that worker in the middle of its shutdown, from which the SDK never returns.
    """
    loop, owner = asyncio.get_running_loop(), threading.current_thread()
    stop: Future[None] = Future()
    errors: list[Exception] = []

    def serve() -> None:
        try:
            asyncio.run(_serve(worker, client, stop, owner.is_alive))
        except Exception as error:
            errors.append(error)
            # Without renewals, this worker's blocks would lose their grants in silence.
            with suppress(RuntimeError):
                asyncio.run_coroutine_threadsafe(worker.shutdown(), loop)

    thread = threading.Thread(target=serve, name="epochd-renewals")
    thread.start()
    try:
        yield
    finally:
        stop.set_result(None)
        await asyncio.to_thread(thread.join)
    if errors:
        raise errors[0]


async def _serve(
    worker: Worker, client: Client | None, stop: Future[None], has_thread: Callable[[], bool]
) -> None:
    @activity.defn(name=RENEW)
    async def renew(request: Any) -> None:
        await _renew(client or ambient_client(), request)

    second = Worker(
        _without_plugins(worker.client),
        task_queue=renewal_queue(worker.task_queue),
        activities=[renew],
        identity=worker.config(active_config=True).get("identity"),
        # The SDK refuses two workers with the same client, queue and deployment version. But a
        # predecessor may still be stopping, or the user may run two versions side by side.
        deployment_config=WorkerDeploymentConfig(
            WorkerDeploymentVersion("epochd", uuid.uuid4().hex), use_worker_versioning=False
        ),
        activity_task_poller_behavior=_POLLS,
    )
    running = asyncio.create_task(second.run())
    ends = [running, asyncio.wrap_future(stop)]
    while has_thread() and not any(end.done() for end in ends):
        if second.client.service_client is not worker.client.service_client:
            second.client = _without_plugins(worker.client)
        await asyncio.wait(ends, timeout=_FOLLOW_SECONDS, return_when=asyncio.FIRST_COMPLETED)
    stopping = asyncio.create_task(second.shutdown())
    try:
        await running
    finally:
        stopping.cancel()


async def _renew(client: Client, request: RenewRequest) -> None:
    """Returns only if the grant has ended."""
    renewed = client._open_cluster().renew(request["handle"])
    limit = activity.info().start_to_close_timeout
    await asyncio.wait([awaitable(renewed)], timeout=limit.total_seconds() / 2 if limit else None)
    if not renewed.done():
        raise ApplicationError(
            "the cluster has not answered a keepalive yet; Temporal retries the renewal",
            type="Unavailable",
        )
    if renewed.result():
        raise ApplicationError(
            "the grant is renewed; this failure only schedules the next renewal",
            type=RENEWED,
            category=ApplicationErrorCategory.BENIGN,
            next_retry_delay=timedelta(milliseconds=request["ttl_ms"] / RENEWALS_PER_TTL),
        )


def _without_plugins(temporal: TemporalClient) -> TemporalClient:
    """A worker inherits its client's plugins and interceptors, which would trace each renewal."""
    return TemporalClient(
        temporal.service_client,
        namespace=temporal.namespace,
        data_converter=temporal.data_converter,
    )
