"""Runs the manual's Celery example on a prefork worker, while Valkey redelivers its task."""

from __future__ import annotations

import os
import signal
import sys
import uuid
from collections.abc import Iterator

import pytest
from celery import Celery
from job_site import Site
from support import EXAMPLES, TESTS, until

import epochd

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with Site(tmp_path_factory.mktemp("celery")) as site:
        site.start_valkey()
        site.start_cluster(1)
        site.start_database()
        path = os.pathsep.join([os.environ.get("PYTHONPATH", ""), str(EXAMPLES)])
        variables = {**os.environ, "PYTHONPATH": path, "STALL_LIMIT": "5s"}
        program = str(TESTS / "programs/celery_hangs.py")
        worker = site.start(sys.executable, program, env=variables, start_new_session=True)
        site.callback(os.killpg, worker.pid, signal.SIGKILL)
        yield site


class Job:
    def __init__(self, site: Site, id: str = "") -> None:
        self.id = id or uuid.uuid4().hex
        self.file = (site.folder / self.id).with_suffix
        self.file(".endings").touch()
        self._app = site.enter_context(
            Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
        )
        self._app.send_task("celery_worker.write_report", [self.id], task_id=self.id)

    def wait_for(self, ending: str, times: int = 1) -> None:
        def has_happened() -> bool:
            endings = self.file(".endings").read_text().split()
            assert "FAILURE" not in endings
            return endings.count(ending) >= times

        until(has_happened)

    def finish(self) -> None:
        self.file(".finish").touch()
        self.wait_for("SUCCESS")
        until(self.has_succeeded)

    def has_succeeded(self) -> bool:
        return self._app.AsyncResult(self.id).successful()


def test_the_stall_limit_hands_a_stuck_task_to_its_next_delivery(site: Site) -> None:
    job = Job(site)
    job.wait_for("ScopeHeld")
    job.file(".hang").touch()
    job.wait_for("SUCCESS")
    job.file(".finish").touch()
    job.wait_for("Superseded")
    until(job.has_succeeded)
    job.wait_for("SUCCESS", 2)
    assert site.bodies("report", job.id) == ["later"]
    assert site.refusals(f"reports/{job.id}") == ["EPOCH_SUPERSEDED"]


def test_a_task_that_makes_progress_keeps_its_scope_and_is_replayed(site: Site) -> None:
    job = Job(site)
    # Wait for four refusals, which is more retries than Celery allows by default.
    job.wait_for("ScopeHeld", 4)
    job.file(".finish").touch()
    job.wait_for("SUCCESS", 2)
    until(job.has_succeeded)
    assert site.bodies("report", job.id) == ["first"]


def test_the_task_of_a_killed_process_runs_again(site: Site) -> None:
    job = Job(site)
    until(job.file(".first").is_symlink)
    os.kill(int(os.readlink(job.file(".first"))), signal.SIGKILL)
    job.wait_for("SUCCESS")
    until(job.has_succeeded)
    assert site.bodies("report", job.id) == ["later"]


def test_a_task_comes_back_while_another_holder_has_its_scope(site: Site) -> None:
    id = uuid.uuid4().hex
    with epochd.connect() as client, client.grant(f"reports/{id}"):
        job = Job(site, id)
        job.wait_for("ScopeHeld")
    job.finish()
    assert len(site.bodies("report", job.id)) == 1


def test_a_task_that_starts_in_an_outage_of_the_cluster_comes_back(site: Site) -> None:
    with site.cluster_paused():
        job = Job(site)
        job.wait_for("Unavailable")
    job.finish()
    assert len(site.bodies("report", job.id)) == 1


def test_a_task_that_starts_in_an_outage_of_the_database_comes_back(site: Site) -> None:
    site.database.sql("ALTER ROLE app NOLOGIN", "test")
    try:
        job = Job(site)
        job.wait_for("OperationalError")
    finally:
        site.database.sql("ALTER ROLE app LOGIN", "test")
    job.finish()
    assert len(site.bodies("report", job.id)) == 1
