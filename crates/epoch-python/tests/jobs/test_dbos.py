"""Kills the manual's DBOS workflow in each of its steps, and lets a new process recover it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator

import pytest
from job_site import Site
from support import EXAMPLES, PATIENCE, TESTS, epochctl

pytestmark = pytest.mark.slow

ACQUIRE, DRAFT, SAVE = 1, 2, 3


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with Site(tmp_path_factory.mktemp("dbos")) as site:
        site.start_cluster(1)
        site.start_database()
        socket = f"host={site.database.folder}&port={site.database.port}"
        os.environ["DBOS_SYSTEM_DATABASE_URL"] = f"postgresql://test@/dbos?{socket}"
        os.environ["PYTHONPATH"] = os.pathsep.join([os.environ["PYTHONPATH"], str(EXAMPLES)])
        yield site


def run(*arguments: str, ttl: str = "5m") -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *arguments]
    variables = {**os.environ, "TTL": ttl}
    return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=PATIENCE)


def run_example(workflow_id: str, id: str) -> subprocess.CompletedProcess[str]:
    return run(str(EXAMPLES / "dbos_workflow.py"), workflow_id, id)


def crash(step: int, id: str, ttl: str = "5m") -> str:
    """Starts a workflow whose process is killed in `step`, and returns the workflow's id."""
    workflow_id = uuid.uuid4().hex
    crashed = run(str(TESTS / "programs/dbos_crashes.py"), str(step), workflow_id, id, ttl=ttl)
    assert crashed.returncode == -signal.SIGKILL, crashed.stderr
    return workflow_id


def test_a_step_that_had_committed_is_replayed_and_the_next_run_writes(
    site: Site, report_id: str, scope: str
) -> None:
    workflow_id = crash(SAVE, report_id)
    assert site.bodies("report", report_id) == ["edition 1"]
    assert epochctl("get", scope)["held"]
    for each in [workflow_id, uuid.uuid4().hex]:
        ended = run_example(each, report_id)
        assert ended.returncode == 0, ended.stderr
    assert sorted(site.bodies("report", report_id)) == ["edition 1", "edition 2"]


def test_the_first_step_waits_for_the_grant_whose_handle_was_lost(
    site: Site, report_id: str
) -> None:
    ended = run_example(crash(ACQUIRE, report_id, ttl="10s"), report_id)
    assert ended.returncode == 0, ended.stderr
    assert site.bodies("report", report_id) == ["edition 1"]


def test_a_run_that_has_lost_its_grant_fails_without_a_write(
    site: Site, report_id: str, scope: str
) -> None:
    workflow_id = crash(DRAFT, report_id)
    epochctl("revoke", scope, "--epoch", str(epochctl("get", scope)["epoch"]))
    ended = run_example(workflow_id, report_id)
    assert ended.returncode == 1
    assert "GrantLost" in ended.stderr
    assert site.bodies("report", report_id) == []


def test_a_wrong_call_is_not_retried(site: Site) -> None:
    ended = run_example(uuid.uuid4().hex, "no scope has\nthis name")
    assert ended.returncode == 1
    assert "UsageError" in ended.stderr and "DBOSMaxStepRetriesExceeded" not in ended.stderr
