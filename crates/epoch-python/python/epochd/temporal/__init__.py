"""Fences Temporal's activities and workflows.

    Worker(client, task_queue="reports", activities=[write], plugins=[EpochdPlugin()])

With the plugin, the retry of an activity replaces the attempt before it, and an activity that
Temporal has given up loses its grants. `workflow_grant` holds a scope across the activities of a
workflow.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Iterable
from typing import Callable

try:
    from temporalio import worker
    from temporalio.plugin import SimplePlugin
    from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner
except ImportError as error:
    raise ImportError(f"{error}; epochd.temporal needs the package's extra [temporal]") from error

from .._client import Client, barrier_targets
from .._errors import UsageError
from ._activity import ActivityInbound
from ._attempts import attempt_of
from ._grant_activities import GrantActivities
from ._steps import BarriersOf
from ._workflow import WorkflowInbound, workflow_grant

__all__ = ["EpochdPlugin", "attempt_of", "workflow_grant"]


class EpochdPlugin(SimplePlugin):
    """Assigns each activity's grants to its attempt, and serves `workflow_grant`.

    Put the plugin in a worker's or client's `plugins`. It intercepts async activities, and
    activities in thread or process pools. It also passes this package through the workflow sandbox.
    Work that continues after `raise_complete_async()` must pass the result of `attempt_of` to its
    new grants.

    Beside each worker that has activities or `barriers`, the plugin runs a small second one, which
    renews the grants of open blocks. It polls the task queue `epochd.renew/QUEUE`.

    `client` and `barriers` are for `workflow_grant`. `client` defaults to the process's only open
    client, or else to `epochd.connect()`; a process pool always uses that default. `barriers` are
    the resources that the workflows write to, as for `Client.grant`, or a function that returns
    them for a scope. Each activity of a block raises them, and the client's, before it runs. If
    neither the plugin nor the client names any, the block or its activity fails.
    """

    def __init__(
        self,
        *,
        client: Client | None = None,
        barriers: Iterable[object] | Callable[[str], Iterable[object]] | None = None,
    ) -> None:
        super().__init__(
            "epochd",
            interceptors=[_Interceptor(self._barriers_of)],
            workflow_runner=_passed_through,
            # Otherwise only the workflow task would fail, and the run's caller would wait forever.
            workflow_failure_exception_types=[UsageError],
        )
        self._client = client
        is_list = barriers is not None and not callable(barriers)
        self._barriers = barrier_targets(barriers) if is_list else barriers

    def configure_worker(self, config: worker.WorkerConfig) -> worker.WorkerConfig:
        """Adds the interceptor and the activities of `workflow_grant` to a worker."""
        config = super().configure_worker(config)
        # If both the client and the worker have a plugin, the worker's comes last, and wins.
        others = [each for each in config["interceptors"] if not isinstance(each, _Interceptor)]
        config["interceptors"] = [*others, _Interceptor(self._barriers_of, config, self._client)]
        activities = [each for each in config["activities"] if not GrantActivities.owner_of(each)]
        # A worker without activities must not begin to poll for them: it would fail those that
        # belong to the task queue's other workers.
        if activities or self._barriers is not None:
            own = GrantActivities(self._client, self._barriers_of)
            config["activities"] = [*activities, own.acquire, own.fence, own.release]
        return config

    async def run_worker(
        self, worker: worker.Worker, next: Callable[[worker.Worker], Awaitable[None]]
    ) -> None:
        """Renews the grants of `workflow_grant` while a worker that can acquire them runs."""
        config = worker.config(active_config=True)
        activities = [] if config.get("no_remote_activities") else config["activities"]
        owners = list(filter(None, map(GrantActivities.owner_of, activities)))
        await (owners[0].run_worker(worker, next) if owners else next(worker))

    def _barriers_of(self, scope: str) -> list[object] | None:
        barriers = self._barriers(scope) if callable(self._barriers) else self._barriers
        return None if barriers is None else barrier_targets(barriers)


class _Interceptor(worker.Interceptor):
    def __init__(
        self,
        barriers_of: BarriersOf,
        config: worker.WorkerConfig | None = None,
        client: Client | None = None,
    ) -> None:
        self._barriers_of = barriers_of
        self._config = config
        self._client = client

    def intercept_activity(
        self, next: worker.ActivityInboundInterceptor
    ) -> worker.ActivityInboundInterceptor:
        # The SDK gives `activity.client()` only to async activities, so use the worker's client.
        temporal = self._config["client"] if self._config else None
        return ActivityInbound(next, temporal, self._client, self._barriers_of)

    def workflow_interceptor_class(
        self, input: worker.WorkflowInterceptorClassInput
    ) -> type[worker.WorkflowInboundInterceptor]:
        return WorkflowInbound


def _passed_through(runner: worker.WorkflowRunner | None) -> worker.WorkflowRunner:
    """Exempts this package from the workflow sandbox.

    The sandbox would import a new copy of the package for each workflow run. No copy would ever be
    freed, because each one registers an exit handler.
    """
    runner = runner or SandboxedWorkflowRunner()
    if not isinstance(runner, SandboxedWorkflowRunner):
        return runner
    restrictions = runner.restrictions.with_passthrough_modules("epochd")
    return dataclasses.replace(runner, restrictions=restrictions)
