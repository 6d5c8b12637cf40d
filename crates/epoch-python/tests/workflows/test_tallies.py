"""Workflows of a read step and a write step lose no update, whatever happens to them.

EPOCH_WORKFLOWS sets the number of workflows, and EPOCH_SEED sets the random seed. With `-s`, each
test prints its figures.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import subprocess
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest
import tally_faults as faults
from job_site import Site
from tally_faults import PROCESS_FAULTS, RUN_FAULTS, Fault
from tally_journal import TABLES, Bug, Entry, violations
from tally_team import Job, Team
from worker_programs import PYTHON, TYPESCRIPT, Programs

TALLIES = [str(number) for number in range(10)]
#: The workflows that start together. One of them has a process fault.
BATCH = 20
RUN_FAULTS_PER_BATCH = 7
#: The fewest workflows that meet every fault.
WORKFLOWS_MIN = BATCH * len(PROCESS_FAULTS)
#: The most workflows that are open at once.
OPEN_MAX = 50
#: A workflow that takes this long has hung. Each fault of a workflow ahead of it can cost a TTL.
WORKFLOW_SECONDS_MAX = 600


class Plan(NamedTuple):
    tally: str
    language: str
    fault: Fault | None


@pytest.fixture(scope="module")
def programs() -> Iterator[Programs]:
    with Programs() as programs:
        yield programs


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Site(tmp_path) as site:
        site.start_temporal()
        site.start_cluster(3)
        site.start_database()
        site.database.sql(TABLES)
        site.database.sql(f"INSERT INTO tally SELECT generate_series(0, {len(TALLIES) - 1})")
        yield site


def draw_batches(count: int, languages: Sequence[str]) -> list[list[Plan]]:
    seed = os.environ.get("EPOCH_SEED") or str(random.randrange(2**32))
    print(f"\nEPOCH_SEED={seed} repeats this run's random choices")
    draws = random.Random(seed)

    def in_rounds(choices: Sequence[Fault]) -> Iterator[Fault]:
        while True:
            yield from draws.sample(choices, len(choices))

    process_faults, run_faults = in_rounds(PROCESS_FAULTS), in_rounds(RUN_FAULTS)
    batches = []
    for first in range(0, count, BATCH):
        chosen = [next(process_faults), *itertools.islice(run_faults, RUN_FAULTS_PER_BATCH)]
        padded = [*chosen, *[None] * BATCH][: min(BATCH, count - first)]
        batch = [Plan(draws.choice(TALLIES), draws.choice(languages), fault) for fault in padded]
        batches.append(draws.sample(batch, len(batch)))
    return batches


async def run_job(job: Job, fault: Fault | None, process_turn: asyncio.Lock) -> None:
    trap = job.trap(fault.point) if fault else None
    await job.start()
    if fault:
        step = await job.run_until(trap)
        assert step is not None, f"{job.id} has succeeded without a step at {fault.point}"
        if await fault.strike(job, step):
            job.team.figures[f"fault: {fault}"] += 1
        if fault in PROCESS_FAULTS:
            process_turn.release()
    await job.run_until()


async def run_batches(
    site: Site, commands: Sequence[Sequence[str]], batches: Sequence[Sequence[Plan]]
) -> Counter[str]:
    """Starts each batch when the process fault of the one before has ended. Returns the figures."""
    process_turn, slots = asyncio.Lock(), asyncio.Semaphore(OPEN_MAX)
    tasks: list[asyncio.Task[None]] = []

    async def run_in_slot(job: Job, fault: Fault | None) -> None:
        try:
            await asyncio.wait_for(run_job(job, fault, process_turn), WORKFLOW_SECONDS_MAX)
        except Exception as error:
            raise AssertionError(f"{job.id} has failed or hung; its fault: {fault}") from error
        slots.release()

    async def feed(team: Team) -> None:
        for batch in batches:
            await process_turn.acquire()
            for plan in batch:
                await slots.acquire()
                job = Job(team, f"workflow-{len(team.jobs)}", plan.tally, plan.language)
                tasks.append(asyncio.create_task(run_in_slot(job, plan.fault)))

    async with Team.started(site, commands) as team:
        tasks.append(asyncio.create_task(feed(team)))
        while tasks:
            done, _ = await asyncio.wait(tasks, timeout=1)
            team.require_workers()
            for task in done:
                tasks.remove(task)
                task.result()
    return team.figures


def journal_of(site: Site) -> list[Entry]:
    return [Entry(*row) for row in site.database.sql("SELECT * FROM journal ORDER BY position")]


def protect(site: Site) -> None:
    site.database.sql("SELECT epoch_guard.protect('tally', 'tallies/{id}')")


def figures_of(site: Site, journal: list[Entry]) -> dict[str, int]:
    kinds = Counter(entry.kind for entry in journal)
    readings = {entry.reading for entry in journal if entry.kind == "write"}
    ((total,),) = site.database.sql("SELECT sum(value) FROM tally")
    assert total == len(readings), "the tallies do not add up to the reads that were written"
    refusals = [reason for id in TALLIES for reason in site.refusals(f"tallies/{id}")]
    return {
        "workflows": len({entry.workflow for entry in journal if entry.kind == "success"}),
        "runs": kinds["start"],
        "barriers": kinds["barrier"],
        "writes": kinds["write"],
        "writes that a reset repeated": kinds["write"] - len(readings),
        "refusals that the guard recorded": refusals.count("EPOCH_SUPERSEDED"),
    }


@pytest.mark.parametrize(
    "languages",
    [(PYTHON, PYTHON), (TYPESCRIPT, TYPESCRIPT), (PYTHON, TYPESCRIPT)],
    ids=["two_python", "two_typescript", "one_of_each"],
)
def test_no_update_is_lost(site: Site, programs: Programs, languages: tuple[str, str]) -> None:
    count = int(os.environ.get("EPOCH_WORKFLOWS", WORKFLOWS_MIN))
    assert count >= WORKFLOWS_MIN, f"EPOCH_WORKFLOWS must be at least {WORKFLOWS_MIN}"
    if TYPESCRIPT in languages:
        subprocess.check_call(programs.typescript("tally-bundle"))
    commands = [
        [*programs.python("tally_worker"), kind, ""]
        if language == PYTHON
        else programs.typescript("tally-worker")
        for language, kind in zip(languages, ("async", "thread"))
    ]
    protect(site)
    began = time.monotonic()
    counted = asyncio.run(run_batches(site, commands, draw_batches(count, languages)))
    print(f"{time.monotonic() - began:6.0f}  seconds with workers in {' and '.join(languages)}")

    journal = journal_of(site)
    assert violations(journal) == {}
    figures = {**figures_of(site, journal), **dict(sorted(counted.items()))}
    for name, figure in figures.items():
        print(f"{figure:6}  {name}")
    assert figures["workflows"] == count
    required = [f"fault: {fault}" for fault in (*RUN_FAULTS, *PROCESS_FAULTS)]
    required += ["late writes refused", "runs that failed with GrantLost"]
    assert [name for name in (*required, *figures) if not figures.get(name)] == []


@pytest.mark.parametrize(
    ("bug", "fault", "broken"),
    [
        (Bug.GRANT_IN_EACH_STEP, None, {"lost_update", "broken_hold"}),
        (Bug.NO_GUARD, faults.TERMINATE, {"late_write"}),
        (Bug.SHARED_EPOCH, faults.RESET_BEFORE_READ, {"late_write", "lost_update"}),
        (Bug.NO_INTENT, faults.HANG_AFTER_COMMIT, {"second_effect"}),
        (Bug.NO_COMMIT, None, {"success_without_write"}),
    ],
    ids=lambda value: value.name.lower() if isinstance(value, Bug) else "",
)
def test_a_planted_bug_is_found(
    site: Site, programs: Programs, bug: Bug, fault: Fault | None, broken: set[str]
) -> None:
    if bug not in (Bug.NO_GUARD, Bug.NO_COMMIT):
        protect(site)
    command = [*programs.python("tally_worker"), "thread", bug.value]
    batch = [Plan(tally, PYTHON, fault) for tally in TALLIES[:2] for _ in range(3)]
    asyncio.run(run_batches(site, [command, command], [batch]))
    found = violations(journal_of(site))
    print(f"\n{bug.value}:", {name: len(entries) for name, entries in found.items()})
    assert broken <= set(found)
