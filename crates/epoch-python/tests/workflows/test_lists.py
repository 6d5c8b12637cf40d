"""Jobs that are written as the guides' first examples lose no update, wherever they hang.

Each job reads a list and writes it back with one more word, twice, and then takes two named
actions. EPOCH_JOBS sets the number of jobs, and EPOCH_SEED the seed. With `-s`, the tests print
their figures.
"""

from __future__ import annotations

import itertools
import os
import random
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from job_site import Site
from list_orders import GATEWAY, POSTGRES, RESOURCES, SQLITE, Bug, Order
from list_round import Round, Worker
from list_stores import Stores
from support import PATIENCE
from worker_programs import PYTHON, TYPESCRIPT, Programs, start_worker

SEED = os.environ.get("EPOCH_SEED", "1")
JOBS_PER_ROUND = 4
#: The rounds that run at once.
LANES = 6
#: The rounds after which a planted bug counts as missed.
SEARCH_ROUNDS_MAX = 300
#: The npm package has no guard for SQLite or a folder.
TYPESCRIPT_RESOURCES = (POSTGRES, GATEWAY)


class Table:
    """The servers and workers on which rounds are played."""

    def __init__(self, site: Site) -> None:
        self._stores = Stores(site)
        endpoint = os.environ["EPOCHCTL_ENDPOINTS"]
        self._cluster = site.enter_context(httpx.Client(base_url=f"http://{endpoint}"))
        programs = site.enter_context(Programs())
        commands = {
            PYTHON: programs.python("list_worker"),
            TYPESCRIPT: programs.typescript("list-worker"),
        }
        self._workers = [
            Worker(language, int(start_worker(site, *command)[1][0]))
            for language, command in commands.items()
        ]

    def play(self, number: int, resource: str, is_in_steps: bool, bug: Bug | None = None) -> Round:
        id = f"{bug.name if bug else 'list'}-{resource}-{number}"
        draws = random.Random(f"{SEED}/{id}")
        base: Order = {
            "resource": resource,
            "address": self._stores.address(resource),
            "id": id,
            "has_barrier": draws.random() < 0.5,
            "bug": bug,
        }

        def revoke() -> None:
            body = {"scope": f"jobs/{id}"}
            self._cluster.post("/v1/revoke", json=body, timeout=PATIENCE).raise_for_status()

        has_typescript = resource in TYPESCRIPT_RESOURCES and bug is None
        workers = self._workers if has_typescript else self._workers[:1]
        played = Round(base, workers, draws, revoke, lambda: self._stores.words(resource, id))
        played.play(JOBS_PER_ROUND, is_in_steps)
        return played


@pytest.fixture(scope="module")
def table(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Table]:
    with Site(tmp_path_factory.mktemp("lists")) as site:
        site.start_cluster(1)
        site.start_database()
        yield Table(site)


def test_no_update_is_lost_and_each_action_is_taken_once(table: Table) -> None:
    kinds = list(itertools.product(RESOURCES, (False, True)))
    count = int(os.environ.get("EPOCH_JOBS", 96))
    assert count >= len(kinds) * JOBS_PER_ROUND, "EPOCH_JOBS is too low for a round of each kind"
    plans = list(zip(range(-(-count // JOBS_PER_ROUND)), itertools.cycle(kinds)))
    began = time.monotonic()
    with ThreadPoolExecutor(LANES) as lanes:
        rounds = list(lanes.map(lambda plan: table.play(plan[0], *plan[1]), plans))

    figures: Counter[str] = Counter()
    for (_, (resource, is_in_steps)), played in zip(plans, rounds):
        figures.update(played.figures)
        figures[f"jobs on {resource}, {'in steps' if is_in_steps else 'alone'}"] += JOBS_PER_ROUND
        figures[f"late writes refused on {resource}"] += played.figures["late writes refused"]
    violations = [played.violations for played in rounds if played.violations]
    print(f"\nEPOCH_SEED={SEED}: {len(rounds) * JOBS_PER_ROUND} jobs", end=" ")
    print(f"in {time.monotonic() - began:.0f} s, {len(violations)} rounds with a violation")
    for name, figure in sorted(figures.items()):
        print(f"{figure:7}  {name}")
    assert not violations, "\n".join(map(str, violations))
    required = [f"late writes refused on {resource}" for resource in RESOURCES]
    required += [f"attempts paused before a {point}" for point in ("resume", "write", "commit")]
    required += ["late resumes refused", f"attempts in {TYPESCRIPT}"]
    assert [name for name in required if not figures[name]] == []


@pytest.mark.parametrize(
    ("bug", "resource", "is_in_steps", "broken"),
    [
        (Bug.NO_BARRIER, POSTGRES, False, "lost update"),
        (Bug.UNFENCED_READ, GATEWAY, False, "lost update"),
        (Bug.SHARED_EPOCH, POSTGRES, True, "lost update"),
        (Bug.ONE_INTENT, SQLITE, False, "skipped action"),
        (Bug.NO_INTENT, SQLITE, True, "doubled action"),
    ],
    ids=lambda value: value.name.lower() if isinstance(value, Bug) else "",
)
def test_a_planted_bug_is_found(
    table: Table, bug: Bug, resource: str, is_in_steps: bool, broken: str
) -> None:
    def is_found(number: int) -> bool:
        return broken in table.play(number, resource, is_in_steps, bug).violations

    with ThreadPoolExecutor(LANES) as lanes:
        for number, was_found in enumerate(lanes.map(is_found, range(SEARCH_ROUNDS_MAX))):
            if was_found:
                lanes.shutdown(cancel_futures=True)
                print(f"\n{bug.value}: a {broken} within {(number + 1) * JOBS_PER_ROUND} jobs")
                return
    pytest.fail(f"no {broken} in {SEARCH_ROUNDS_MAX} rounds")
