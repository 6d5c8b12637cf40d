"""The workflow of the Temporal tests. The sandbox imports this file anew for each run."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.common import RetryPolicy

import epochd

#: A duration so long that no time-out or retry happens unless the test triggers it.
NEVER = timedelta(hours=1)
ACTIVITY_ID = "job"


@dataclass
class Plan:
    queue: str
    arguments: list[Any] = field(default_factory=list)
    activity: str = "job"
    times: int = 1
    continues: bool = False


@workflow.defn
class RunActivity:
    @workflow.run
    async def run(self, plan: Plan) -> Any:
        for _ in range(plan.times):
            result = await workflow.execute_activity(
                plan.activity,
                args=plan.arguments,
                activity_id=ACTIVITY_ID,
                task_queue=plan.queue,
                start_to_close_timeout=NEVER,
                retry_policy=RetryPolicy(initial_interval=NEVER),
            )
        if plan.continues:
            workflow.continue_as_new(plan)
        return result

    @workflow.query
    def package(self) -> int:
        return id(epochd)
