"""Runs a week's maintenance under load, with and without the guard, and compares the two runs.

The tests assert safety and the causes of failures. The steps' times are only printed.
"""

from __future__ import annotations

import dataclasses
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

import pytest
from job_site import Site
from support import PATIENCE
from week_checker import (
    Entry,
    Rows,
    bare_writes,
    failures,
    late_writes,
    lost_updates,
    lost_writes,
)
from week_database import Deployment
from week_journal import ACKNOWLEDGED, Journal, Kind
from week_steps import BACKFILL, OUTAGES, REPACK, Maintenance
from week_workers import BUSY_ACCOUNTS, PACE_S, WORKERS, Load

#: After each step, the load runs until it has made this many attempts of each kind.
ATTEMPTS_PER_STEP = {Kind.BARRIER: 4, Kind.LATE: 6, Kind.BARE: 6}


@dataclasses.dataclass
class Week:
    version: int
    journal: Journal
    rows: Rows
    #: How long each step took, or None if it was skipped.
    seconds: dict[str, float | None]
    #: What `epochctl guard status` found after each step.
    problems: dict[str, list[str]]


def wait_for_load(load: Load, since: float, wanted: dict[Kind, int]) -> None:
    """Waits for a write of each worker, and for the `wanted` attempts, all begun after `since`."""
    deadline = time.monotonic() + PATIENCE
    while True:
        recent = [attempt for attempt in load.journal.attempts[-2000:] if attempt.started > since]
        passed = [attempt for attempt in recent if attempt.outcome == ACKNOWLEDGED]
        writers = {attempt.worker for attempt in passed if attempt.kind is Kind.HELD}
        missing = Counter(wanted) - Counter(attempt.kind for attempt in recent)
        if len(writers) == WORKERS and not missing:
            return
        outcomes = Counter(attempt.outcome for attempt in recent)
        assert time.monotonic() < deadline, f"stuck after {load.journal.step}: {outcomes}"
        assert all(thread.is_alive() for thread in load.threads), "a worker has crashed"
        time.sleep(PACE_S)


def read_rows(deployment: Deployment) -> Rows:
    """Reads the busy accounts and their entries, including those of detached partitions."""
    sql = deployment.primary.sql
    entries = [
        Entry(*row)
        for (table,) in sql("SELECT tablename FROM pg_tables WHERE tablename ~ '^entry_[1-9]'")
        for row in sql(f"SELECT id::text, account, number, epoch FROM {table}")
    ]
    balances = dict(sql(f"SELECT id, balance FROM account WHERE id <= {BUSY_ACCOUNTS}"))
    assert len(balances) == BUSY_ACCOUNTS
    return Rows(sorted(entries, key=lambda entry: entry.number), balances)


def status_problems(deployment: Deployment) -> list[str]:
    """Leaves out the notices of cutoffs, because the tables had rows before `protect`.

    A needless cutoff shows as a writer's failure instead.
    """
    problems = (found["problem"] for found in deployment.primary.guard("status")["problems"])
    return [problem for problem in problems if "must prove that they are still held" not in problem]


def run_week(is_guarded: bool) -> Week:
    seconds: dict[str, float | None] = {}
    problems: dict[str, list[str]] = {}
    with closing(Deployment(is_guarded)) as deployment:
        load = Load(deployment.app_url, is_guarded)
        maintenance = Maintenance(deployment, load)
        maintenance.create_schema()
        with load:
            # An override challenges the grants of a scope without a fence, so each needs one first.
            while len(load.fenced) < BUSY_ACCOUNTS:
                wait_for_load(load, time.monotonic(), ATTEMPTS_PER_STEP)
            for name, step in maintenance.steps().items():
                if name == REPACK and not maintenance.repack.is_available:
                    seconds[name] = None
                    continue
                load.journal.step, started = name, time.monotonic()
                step()
                if name in OUTAGES:
                    # An outage lasts until every worker writes again.
                    wait_for_load(load, time.monotonic(), {})
                seconds[name] = time.monotonic() - started
                wait_for_load(load, time.monotonic(), ATTEMPTS_PER_STEP)
                if is_guarded and (found := status_problems(deployment)):
                    problems[name] = found
        return Week(deployment.version, load.journal, read_rows(deployment), seconds, problems)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with Site(tmp_path_factory.mktemp("week")) as site:
        site.start_cluster(3)
        yield


@pytest.fixture(scope="module")
def guarded(cluster: None) -> Week:
    return run_week(is_guarded=True)


@pytest.fixture(scope="module")
def unguarded(cluster: None) -> Week:
    return run_week(is_guarded=False)


def longest_write(week: Week, step: str) -> float:
    attempts = (attempt for attempt in week.journal.attempts if attempt.step == step)
    return max(attempt.ended - attempt.started for attempt in attempts)


def print_times(guarded: Week, unguarded: Week) -> None:
    print(f"\nPostgreSQL {guarded.version}, in seconds. The bound is 3 x unguarded + 1.\n")
    print("| step | unguarded | guarded | bound | verdict | longest write, unguarded | guarded |")
    print("| --- | --- | --- | --- | --- | --- | --- |")
    for step, taken in guarded.seconds.items():
        plain = unguarded.seconds[step]
        if taken is None or plain is None:
            print(f"| {step} | | | | skipped: not installed for this version | | |")
            continue
        bound = 3 * plain + 1
        verdict = "exempt" if step == BACKFILL else "within" if taken <= bound else "OVER"
        waits = f"{longest_write(unguarded, step):.2f} | {longest_write(guarded, step):.2f}"
        print(f"| {step} | {plain:.2f} | {taken:.2f} | {bound:.2f} | {verdict} | {waits} |")
    print(f"\nWith the guard, {len(guarded.journal.revoked)} revokes, and:")
    counts = Counter((attempt.kind.value, attempt.outcome) for attempt in guarded.journal.attempts)
    for (kind, outcome), count in sorted(counts.items()):
        print(f"{count:6} x {kind}: {outcome}")


def test_no_writer_fails_because_of_the_guard(guarded: Week, unguarded: Week) -> None:
    print_times(guarded, unguarded)
    assert failures(guarded.journal, OUTAGES) - failures(unguarded.journal, OUTAGES) == set()


def test_no_late_write_passes(guarded: Week) -> None:
    assert late_writes(guarded.journal, guarded.rows) == []


def test_no_write_passes_without_a_certificate(guarded: Week) -> None:
    assert bare_writes(guarded.journal, guarded.rows) == []


def test_no_acknowledged_write_and_no_update_is_lost(guarded: Week) -> None:
    assert lost_writes(guarded.journal, guarded.rows) == []
    assert lost_updates(guarded.rows) == []


def test_the_guards_status_is_clean_after_each_step(guarded: Week) -> None:
    assert guarded.problems == {}


def test_the_checker_finds_late_and_bare_writes_without_the_guard(unguarded: Week) -> None:
    found = late_writes(unguarded.journal, unguarded.rows)
    assert any("follows an entry" in violation for violation in found)
    assert any("after a successor's barrier" in violation for violation in found)
    assert bare_writes(unguarded.journal, unguarded.rows)


def test_the_checker_finds_planted_losses(guarded: Week) -> None:
    journal, rows = guarded.journal, guarded.rows
    write = next(
        attempt
        for attempt in journal.attempts
        if attempt.kind is Kind.HELD and attempt.outcome == ACKNOWLEDGED
    )
    without_write = Rows([entry for entry in rows.entries if entry.id != write.id], rows.balances)
    assert lost_writes(journal, without_write)
    assert lost_updates(without_write)
    assert lost_updates(Rows(rows.entries, {write.account: rows.balances[write.account] - 1}))
    deadlocked = dataclasses.replace(write, outcome="40P01")
    planted = Journal([*journal.attempts, deadlocked], journal.revoked)
    assert failures(planted, OUTAGES) > failures(journal, OUTAGES)
