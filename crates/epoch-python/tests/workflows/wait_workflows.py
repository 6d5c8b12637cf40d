"""A workflow that waits inside its block. The npm package's `wait-workflows.ts` mirrors it."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.common import RetryPolicy

from epochd.temporal import workflow_grant


@workflow.defn(name="wait")
class Wait:
    """Runs the activity `work` before and after a wait. `test_waits.py` explains the plan."""

    def __init__(self) -> None:
        self._is_signalled = False

    @workflow.signal
    def go(self) -> None:
        self._is_signalled = True

    @workflow.run
    async def run(self, plan: dict[str, Any]) -> None:
        if not plan["ttl_ms"]:
            return await _work(plan)
        async with workflow_grant(
            plan["scope"], ttl=plan["ttl_ms"] / 1000, task_queue=plan["queue"]
        ):
            await _work(plan)
            if plan["wait"] == "timer":
                await workflow.sleep(plan["wait_ms"] / 1000)
            elif plan["wait"] == "signal":
                await workflow.wait_condition(lambda: self._is_signalled)
            await _work({**plan, "wait": "", "work_ms": 0})


async def _work(plan: dict[str, Any]) -> None:
    attempts = 2 if plan["wait"] == "back-off" else 1
    await workflow.execute_activity(
        "work",
        plan,
        task_queue=plan["queue"],
        start_to_close_timeout=timedelta(milliseconds=plan["timeout_ms"]),
        retry_policy=RetryPolicy(
            timedelta(milliseconds=plan["wait_ms"] or 1), maximum_attempts=attempts
        ),
    )
