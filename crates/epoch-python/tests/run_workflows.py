"""The workflows of the tests of `workflow_grant`. The sandbox imports this file for each run."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

with workflow.unsafe.imports_passed_through():
    import epochd
    from epochd.temporal import workflow_grant

#: A module's client, of which only the sandbox's copies exist.
client: Any = epochd.connect() if workflow.unsafe.in_sandbox() else None


@dataclass
class Script:
    """Runs `stages` one after another, and the steps of each stage side by side."""

    scope: str
    stages: list[list[str]]
    #: The options of `workflow_grant`. With None, the workflow takes no grant.
    options: dict[str, Any] | None = field(default_factory=dict)
    seconds: float = 3600
    total_seconds: float | None = None
    beat_seconds: float | None = None
    attempts: int = 0
    activity: str = "step"
    is_local: bool = False
    #: Whether the workflow goes on after a step's failure.
    is_tolerant: bool = False
    #: What happens after the last stage: "return", "fail", "continue", "bug" or "caught bug".
    ending: str = "return"


@workflow.defn
class Scripted:
    @workflow.run
    async def run(self, script: Script) -> list[Any]:
        if script.options is None:
            return await self._body(script)
        try:
            async with workflow_grant(script.scope, **script.options):
                return await self._body(script)
        except KeyError:
            if script.ending == "bug":
                raise
            return []

    @workflow.update
    async def also(self, script: Script) -> list[Any]:
        return await self.run(script)

    async def _body(self, script: Script) -> list[Any]:
        results = []
        for stage in script.stages:
            steps = (_step(script, name) for name in stage)
            outcomes = await asyncio.gather(*steps, return_exceptions=script.is_tolerant)
            results += [each for each in outcomes if not isinstance(each, BaseException)]
        if script.ending == "fail":
            raise ApplicationError("the run has failed")
        if script.ending == "continue":
            workflow.continue_as_new(Script(script.scope, [["continued"]]))
        if script.ending.endswith("bug"):
            raise KeyError
        return results


async def _step(script: Script, name: str) -> Any:
    options: dict[str, Any] = {
        "start_to_close_timeout": timedelta(seconds=script.seconds),
        "retry_policy": RetryPolicy(timedelta(milliseconds=1), maximum_attempts=script.attempts),
    }
    if script.is_local or name == "local":
        return await workflow.execute_local_activity(script.activity, name, **options)
    if script.total_seconds:
        options["schedule_to_close_timeout"] = timedelta(seconds=script.total_seconds)
    if script.beat_seconds:
        options["heartbeat_timeout"] = timedelta(seconds=script.beat_seconds)
    return await workflow.execute_activity(script.activity, name, activity_id=name, **options)


@workflow.defn
class Tangled:
    """Runs the method that `how` names. Each mixes blocks with other tasks or with handlers."""

    @workflow.init
    def __init__(self, how: str, script: Script) -> None:
        self._script = script
        self._has_failed = False

    @workflow.run
    async def run(self, how: str, script: Script) -> None:
        await getattr(self, how)()

    @workflow.signal
    async def fail(self) -> None:
        self._has_failed = True
        raise ApplicationError("the handler has failed")

    @workflow.signal
    async def renew(self) -> None:
        workflow.continue_as_new(args=["outside", self._script])

    async def outside(self) -> None:
        await _step(self._script, "outside")

    async def block(self) -> None:
        async with workflow_grant(self._script.scope):
            await _step(self._script, "inside")

    async def returns_beside_a_block(self) -> None:
        self._task = asyncio.create_task(self.block())
        await self.outside()

    async def returns_as_a_block_begins(self) -> None:
        self._task = asyncio.create_task(self.block())
        await asyncio.sleep(0)

    async def fails_beside_a_block(self) -> None:
        await self.returns_beside_a_block()
        raise ApplicationError("the run has failed")

    async def fails_after_a_bug(self) -> None:
        try:
            async with workflow_grant(self._script.scope):
                await _step(self._script, "inside")
                raise KeyError
        except KeyError:
            raise ApplicationError("the run has failed") from None

    async def returns_after_a_handlers_failure(self) -> None:
        async with workflow_grant(self._script.scope):
            await _step(self._script, "inside")
            await workflow.wait_condition(lambda: self._has_failed)

    async def handles_an_early_signal(self) -> None:
        async with workflow_grant(self._script.scope):
            workflow.set_signal_handler("early", self.outside)
            await _step(self._script, "inside")

    async def starts_a_task_that_takes_the_scope_later(self) -> None:
        has_ended = asyncio.Event()

        async def later() -> None:
            await has_ended.wait()
            await self.block()

        async with workflow_grant(self._script.scope):
            task = asyncio.create_task(later())
        has_ended.set()
        await task


@workflow.defn
class Misuse:
    @workflow.run
    async def run(self, how: str) -> None:
        if how == "nested":
            async with workflow_grant("misuse"), workflow_grant("misuse"):
                pass
        elif how == "connect with TLS":
            epochd.connect(ca=__file__)
        elif how == "async with":
            async with client.grant("misuse"):
                pass
        else:
            with client.grant("misuse"):
                pass
