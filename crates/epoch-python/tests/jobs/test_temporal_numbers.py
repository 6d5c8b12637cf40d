"""Checks the behaviour of Temporal's server that `attempt_of` relies on."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta, timezone
from hashlib import sha256
from queue import SimpleQueue
from typing import Any, Callable

import pytest
from job_site import Site
from support import PATIENCE
from temporal_operator import QUEUE, Run, Temporal
from temporal_workflows import NEVER, Plan
from temporalio import activity
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from epochd.temporal import attempt_of
from epochd.temporal._attempts import attempt_of_run

started: SimpleQueue[activity.Info] = SimpleQueue()


@activity.defn
async def job() -> None:
    started.put(activity.info())
    activity.raise_complete_async()


@pytest.fixture(scope="module")
def temporal(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Temporal]:
    with Site(tmp_path_factory.mktemp("numbers")) as site:
        site.start_temporal()
        yield Temporal(site, job)


class Started:
    """Waits for the next attempt. A first attempt starts eagerly, on the workflow's own worker."""

    def __init__(self, temporal: Temporal) -> None:
        info = started.get(timeout=PATIENCE)
        named = attempt_of(info)
        assert named is not None
        self.task, self.number = named
        self.scheduled = info.current_attempt_scheduled_time
        self._temporal = temporal
        self._handle = temporal.client.get_async_activity_handle(task_token=info.task_token)

    def fail(self, **options: Any) -> Started:
        self._temporal.wait(self._handle.fail(ApplicationError("failed", **options)))
        return self

    def complete(self) -> Started:
        self._temporal.wait(self._handle.complete())
        return self


def require_rising(attempts: list[Started], counts: list[int]) -> None:
    numbers = [attempt.number for attempt in attempts]
    assert len({attempt.task for attempt in attempts}) == 1
    assert numbers[0] == 1 and numbers == sorted(set(numbers))
    assert [number % 1000 for number in numbers] == counts


@pytest.mark.slow
def test_the_number_rises_whatever_an_operator_does(temporal: Temporal) -> None:
    run = Run(temporal, Plan(QUEUE))
    everything = {
        "reset_heartbeat": True,
        "restore_original_options": True,
        "jitter": timedelta(seconds=1),
    }
    ways: list[list[Callable[[], None]]] = [
        [run.pause, run.unpause],
        [run.reset],
        [lambda: run.reset(**everything)],
        [run.pause, lambda: run.reset(keep_paused=True), run.unpause],
        [run.pause, lambda: run.unpause(reset_attempts=True)],
        [run.retry],
        [],
    ]
    attempts = []
    for steps in ways:
        attempts.append(Started(temporal).fail())
        for step in steps:
            step()
    require_rising([*attempts, Started(temporal).complete()], [1, 2, 1, 1, 1, 1, 2, 3])


@pytest.mark.slow
def test_the_number_rises_if_options_change_after_a_time_out(temporal: Temporal) -> None:
    run = Run(temporal, Plan(QUEUE))
    attempts = [Started(temporal)]
    run.time_out(QUEUE)
    run.unpause()
    attempts.append(Started(temporal))
    run.exceed_limit()
    run.lift_limit()
    attempts.append(Started(temporal).fail())
    run.reset()
    require_rising([*attempts, Started(temporal).complete()], [1, 2, 3, 1])


@pytest.mark.slow
def test_the_number_rises_if_a_retry_is_dated_from_an_earlier_failure(temporal: Temporal) -> None:
    run = Run(temporal, Plan(QUEUE))
    attempts = [Started(temporal).fail()]
    run.pause()
    run.unpause()
    attempts.append(Started(temporal))
    run.time_out(QUEUE)
    run.unpause()
    attempts.append(Started(temporal))
    run.exceed_limit()
    run.lift_limit()
    run.retry()
    attempts.append(Started(temporal).complete())
    assert attempts[3].scheduled < attempts[2].scheduled, "Temporal no longer dates it back"
    require_rising(attempts, [1, 2, 3, 4])


@pytest.mark.slow
def test_a_standalone_activity_is_a_task(temporal: Temporal) -> None:
    temporal.wait(
        temporal.client.start_activity(
            job, id="alone", task_queue=QUEUE, start_to_close_timeout=NEVER
        )
    )
    require_rising([Started(temporal).fail(), Started(temporal).complete()], [1, 2])


@pytest.mark.slow
def test_a_reused_activity_id_and_each_new_run_are_new_tasks(temporal: Temporal) -> None:
    run = Run(temporal, Plan(QUEUE, times=2, continues=True), retry_policy=RetryPolicy())
    first, reused = Started(temporal).complete(), Started(temporal).complete()
    continued, retried = Started(temporal).fail(non_retryable=True), Started(temporal)
    run.reset_workflow()
    attempts = [first, reused, continued, retried, Started(temporal)]
    assert len({attempt.task for attempt in attempts}) == len(attempts)
    assert {attempt.number for attempt in attempts} == {1}


def test_the_task_and_the_number_never_change() -> None:
    first = datetime.fromtimestamp(1_700_000_000.0009, timezone.utc)
    info = replace(
        ActivityEnvironment.default_info(),
        namespace="default",
        workflow_run_id="r",
        activity_id="1",
        attempt=2,
        scheduled_time=first,
        current_attempt_scheduled_time=first + timedelta(seconds=30),
        started_time=first + timedelta(seconds=31.2492),
    )
    task = "temporal/default/r/{}/1700000000000".format
    assert attempt_of(info) == (task(1), 31_250_002)
    assert attempt_of(replace(info, attempt=5000)) == (task(1), 31_250_999)
    assert attempt_of(replace(info, attempt=1)) == (task(1), 31_250_001)
    very_first = replace(info, attempt=1, current_attempt_scheduled_time=first)
    assert attempt_of(very_first) == (task(1), 1)
    of_run = attempt_of_run(replace(very_first, workflow_id="w"), "a/b")
    assert of_run == ("temporal-run/default/w/a/b", 1_700_000_000_000_001)
    assert attempt_of(replace(info, is_local=True)) is None
    for odd in ("a\nb", "é" * 129):
        hashed = f"sha256-{sha256(odd.encode()).hexdigest()[:32]}"
        assert attempt_of(replace(info, activity_id=odd)) == (task(hashed), 31_250_002)
