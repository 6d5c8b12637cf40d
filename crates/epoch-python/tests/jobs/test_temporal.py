"""Two worker processes of a real Temporal write to PostgreSQL, and send mail through a gateway.

With `-s`, the tests print how long each retry took to acquire its scope.
"""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, Callable, cast
from unittest import mock

import pytest
from job_site import Site
from stage import Stage
from support import EXAMPLES, PATIENCE, TESTS, holder_of
from temporal_operator import Run, Temporal
from temporal_workflows import Plan, RunActivity
from temporalio import activity
from temporalio.client import WorkflowFailureError
from temporalio.testing import ActivityEnvironment
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput

import epochd
from epochd.temporal import EpochdPlugin

slow = pytest.mark.slow
#: Sends one command to an attempt in `programs/temporal_activities.py`, and returns its answer.
Steered = Callable[[str], Any]


@pytest.fixture(scope="module")
def temporal(site: Site) -> Temporal:
    return Temporal(site)


class Team:
    """Two workers, each with its own queue, so that the test decides which one gets an attempt."""

    def __init__(self, site: Site, stage: Stage, temporal: Temporal, kind: str) -> None:
        self.site, self.stage, self.temporal = site, stage, temporal
        self.old, self.new = f"{kind}-old", f"{kind}-new"
        gateway = stage.gateway(stage.api().url)
        for queue in (self.old, self.new):
            program = str(TESTS / "programs/temporal_activities.py")
            # The worker process exits when its stdin closes.
            stage.enter_context(
                subprocess.Popen(
                    [sys.executable, program, queue, kind, gateway], stdin=subprocess.PIPE
                )
            )


@pytest.fixture(
    scope="module",
    params=["thread", *(pytest.param(kind, marks=slow) for kind in ("async", "process"))],
)
def team(
    request: pytest.FixtureRequest,
    site: Site,
    temporal: Temporal,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Team]:
    with Stage(tmp_path_factory.mktemp("mail")) as stage:
        yield Team(site, stage, temporal, request.param)


class Job(ExitStack):
    """A workflow whose first attempt goes to the old worker."""

    def __init__(self, team: Team) -> None:
        super().__init__()
        self.team, self.id = team, uuid.uuid4().hex
        self.scope = f"jobs/{self.id}"
        self._listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.settimeout(PATIENCE)
        self.run = Run(team.temporal, Plan(team.old, [self.id, self._listener.getsockname()[1]]))

    def attempt(self, count: int = 1) -> Steered:
        """Waits for the next attempt, and checks that Temporal's attempt count is `count`."""
        connection = self.enter_context(self._listener.accept()[0])
        connection.settimeout(PATIENCE)
        lines = self.enter_context(connection.makefile("rw"))
        assert int(lines.readline()) == count

        def steer(command: str) -> Any:
            print(command, file=lines, flush=True)
            return json.loads(lines.readline() or "null")

        return steer

    def holder(self) -> Steered:
        first = self.attempt()
        assert isinstance(first("hold"), float)
        assert first("barriers") is None
        return first

    def successor(self, *, reset: bool = False) -> Steered:
        self.run.time_out(self.team.new)
        (self.run.reset if reset else self.run.unpause)()
        return self.attempt(1 if reset else 2)

    def take_over(self, new: Steered, case: str) -> None:
        waited = new("hold")
        assert isinstance(waited, float), waited
        print(f"\nasking to holding: {waited:6.1f} ms  {self.team.new}, {case}")
        assert new("barriers") is None

    def require_fenced(self, old: Steered) -> None:
        refusal = "EPOCH_SUPERSEDED"
        assert (old("write"), old("send"), old("leave")) == (refusal, refusal, "ATTEMPT_REPLACED")
        assert self.team.site.refusals(self.scope) == [refusal]
        assert self.team.stage.refusals(self.scope) == [(self.team.old, refusal)]

    def require_silent(self, old: Steered, ending: str) -> None:
        old(ending)
        with Job(self.team) as following:
            following.attempt()("return")
            assert following.run.result() == self.team.old
        assert self.run.is_attempt_running(), "the old attempt's report has ended the new one"

    def finish(self, new: Steered, outcome: str = "done") -> None:
        assert (new("write"), new("send"), new("return")) == (outcome, outcome, None)
        assert self.run.result() == self.team.new
        writer = self.team.new if outcome == "done" else self.team.old
        assert self.team.site.bodies("job", self.id) == [writer]
        assert self.team.stage.take_mails().count(self.id) == 1


@pytest.fixture
def job(team: Team) -> Iterator[Job]:
    with Job(team) as started:
        yield started


@pytest.mark.parametrize("case", [pytest.param("hang", marks=slow), "reset"])
def test_the_retry_replaces_an_attempt_that_hangs_and_renews(job: Job, case: str) -> None:
    old = job.holder()
    new = job.successor(reset=case == "reset")
    assert holder_of(job.scope) == job.team.old
    job.take_over(new, case)
    job.require_fenced(old)
    job.require_silent(old, "return")
    job.finish(new)


@slow
def test_a_reset_attempt_1_replaces_attempt_2(job: Job) -> None:
    first = job.attempt()
    job.run.time_out(job.team.old)
    first("fail")
    job.run.unpause()
    old = job.attempt(2)
    assert isinstance(old("hold"), float)
    assert old("barriers") is None
    new = job.successor(reset=True)
    job.take_over(new, "reset from attempt 2")
    job.require_fenced(old)
    job.finish(new)


@slow
def test_a_lower_attempt_that_arrives_last_is_refused(job: Job) -> None:
    old = job.attempt()
    new = job.successor()
    job.take_over(new, "lower attempt last")
    job.finish(new)
    assert old("hold") == "ATTEMPT_REPLACED"


@slow
@pytest.mark.parametrize("asks", ["during", "after"])
def test_the_retry_replaces_across_a_leader_kill(job: Job, site: Site, asks: str) -> None:
    old = job.holder()
    new = job.successor()
    with site.leader_killed():
        if asks == "after":
            site.wait_for_service()
        job.take_over(new, f"leader killed, asks {asks} the election")
        job.require_fenced(old)
        job.finish(new)


@slow
@pytest.mark.parametrize("ending", ["return", "fail"])
def test_an_attempt_that_hangs_after_its_block_is_silent_and_replayed(
    job: Job, ending: str
) -> None:
    old = job.holder()
    assert (old("write"), old("send"), old("leave")) == ("done", "done", None)
    new = job.successor(reset=True)
    job.take_over(new, "hang after the block")
    job.require_silent(old, ending)
    job.finish(new, "replayed")


@slow
def test_an_attempt_that_is_not_replaced_reports_its_failure(job: Job) -> None:
    job.holder()("fail")
    with pytest.raises(WorkflowFailureError):
        job.run.result()


@slow
def test_without_a_cluster_an_attempt_within_its_time_outs_reports(job: Job, site: Site) -> None:
    only = job.holder()
    assert only("leave") is None
    with site.cluster_paused():
        only("return")
        assert job.run.result() == job.team.old


@slow
def test_without_a_cluster_an_attempt_past_a_time_out_is_silent(site: Site) -> None:
    class Activity(ActivityInboundInterceptor):
        async def execute_activity(self, input: ExecuteActivityInput) -> None:
            async with epochd.connect() as client, client.grant("late"):
                pass
            outage.enter_context(site.cluster_paused())

    (interceptor,) = cast(Any, EpochdPlugin().interceptors)
    run = interceptor.intercept_activity(Activity(mock.Mock())).execute_activity
    # ActivityEnvironment reports a start time in 1970, so the activity is past its time-out.
    environment = ActivityEnvironment()
    with pytest.raises(BaseException) as silence:
        activity.raise_complete_async()
    with ExitStack() as outage, pytest.raises(silence.type):
        asyncio.run(environment.run(run, ExecuteActivityInput(print, [], None, {})))


def test_the_example_writes_and_workflows_share_the_package(site: Site, temporal: Temporal) -> None:
    site.start(sys.executable, str(EXAMPLES / "temporal_worker.py"))
    run = Run(temporal, Plan("reports", ["example"], "write_report"))
    run.result()
    assert site.bodies("report", "example") == ["written by attempt 1"]
    assert temporal.wait(run.handle.query(RunActivity.package)) == id(epochd)
