"""Runs the platform of "Run a pool of agents", and watches, under faults. It starts its servers."""

from __future__ import annotations

import collections
import contextlib
import itertools
import os
import random
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from job_site import Site
from servers import Server, Servers
from support import EXAMPLES, PATIENCE, Worker, Workers, epochctl, former_grant, until

import epochd

TASKS = int(os.environ.get("EPOCH_POOL_TASKS", "1000"))
STEPS = 3
HOSTS = 5


class Pool:
    """Two schedulers and some hosts. A member that ends is replaced, as by a service manager."""

    def __init__(self, workers: Workers, database: Server, client: epochd.Client) -> None:
        self._workers, self._database, self._client = workers, database, client
        self._numbers = itertools.count()
        self.members: dict[str, Worker] = {}
        #: The stalled hosts, each with the scopes of the tasks that it held.
        self._stalled: dict[Worker, set[str]] = {}
        for role in ["host"] * HOSTS + ["scheduler"] * 2:
            self._start(role)

    def pause(self, name: str) -> None:
        """Stops the member until it has lost all its scopes, and a little longer."""
        process = self.members[name].process
        process.send_signal(signal.SIGSTOP)
        until(lambda: all(held.holder != name for held in self._client.list()))
        time.sleep(random.uniform(0, 1))
        process.send_signal(signal.SIGCONT)

    def stall(self, name: str) -> None:
        """Stops the host until `wake_stalled` finds its task done, so that its write is late."""
        member = self.members.pop(name)
        member.process.send_signal(signal.SIGSTOP)
        self._stalled[member] = {
            it.scope for it in self._client.list("tasks/") if it.holder == name
        }
        self._start("host")

    def wake_stalled(self) -> None:
        rows = self._database.sql("SELECT 'tasks/' || id FROM task WHERE NOT is_done")
        for member, scopes in list(self._stalled.items()):
            if scopes.isdisjoint(scope for (scope,) in rows):
                del self._stalled[member]
                member.process.terminate()
                member.process.send_signal(signal.SIGCONT)
                assert member.wait() == (0, "")

    def kill(self, name: str) -> None:
        self._end(name, signal.SIGKILL, -signal.SIGKILL)

    def drain(self, name: str) -> None:
        self._end(name, signal.SIGTERM, 0)

    def _end(self, name: str, sent: int, code: int) -> None:
        member = self.members.pop(name)
        member.process.send_signal(sent)
        assert member.wait() == (code, "")
        self._start(name.partition("-")[0])

    def _start(self, role: str) -> None:
        name, url = f"{role}-{next(self._numbers)}", self._database.url(role)
        member = self._workers.start("pool_member.py", role, name, url, str(TASKS), str(STEPS))
        self.members[name] = member


@pytest.fixture
def platform(tmp_path: Path) -> Iterator[Server]:
    """Starts a cluster, and yields a database with the platform's tables."""
    with Site(tmp_path) as site, contextlib.closing(Servers()) as servers:
        site.start_cluster(1)
        database = servers.empty()
        database.sql("CREATE ROLE scheduler LOGIN; CREATE ROLE host LOGIN")
        database.install("--writer=host")
        database.sql("GRANT CREATE ON SCHEMA public TO admin", "test")
        database.sql((EXAMPLES / "pool.sql").read_text(encoding="utf-8"))
        yield database


def test_each_task_has_one_effect_under_pauses_kills_and_drains(
    platform: Server, workers: Workers
) -> None:
    def done() -> int:
        return int(platform.sql("SELECT count(*) FROM task WHERE is_done")[0][0])

    faults: collections.Counter[str] = collections.Counter()
    with epochd.connect() as client, client.watch(prefix="tasks/") as events:
        pool = Pool(workers, platform, client)
        hosts = [(fault, "tasks/") for fault in (pool.stall, pool.drain, pool.pause, pool.kill)]
        plan = itertools.cycle(
            [*hosts, (pool.kill, "scheduler"), *hosts, (pool.pause, "scheduler")]
        )
        progress = 0
        while progress < TASKS:
            fault, prefix = next(plan)
            if holders := [it.holder for it in client.list(prefix) if it.holder in pool.members]:
                fault(random.choice(holders))
                faults[f"{fault.__name__} {prefix}"] += 1
            until(lambda before=progress: done() > before)  # type: ignore[misc]
            progress = done()
            pool.wake_stalled()
        for name, member in pool.members.items():
            assert member.process.poll() is None, f"{name}: {member.wait()}"
        with client.grant("tasks/end"):
            seen = list(itertools.takewhile(lambda event: event.scope != "tasks/end", events))
        workers.kill()

    expected = [(id, [f"{id}.{step}" for step in range(STEPS)]) for id in range(TASKS)]
    assert platform.sql("SELECT id, notes FROM task ORDER BY id") == expected
    outcomes = {
        "handovers": sum(event.kind == "granted" and bool(event.ended) for event in seen),
        "expiries": sum(event.kind == "expired" for event in seen),
        "refusals": len(platform.sql("SELECT 1 FROM epoch_guard.refusals", "test")),
    }
    print(f"{TASKS} tasks, faults {dict(faults)}, {outcomes}")
    assert faults
    # A short run can miss an outcome by chance.
    assert TASKS < 1000 or all(outcomes.values())


def test_a_task_whose_handle_nobody_resumes_in_time_goes_on_from_its_notes(
    platform: Server, workers: Workers
) -> None:
    def start(role: str) -> Worker:
        return workers.start("pool_member.py", role, role, platform.url(role), "1", "20")

    start("scheduler")
    first = start("host")
    until(lambda: platform.sql("SELECT 1 FROM task WHERE notes <> '{}'"))
    first.process.terminate()
    assert first.wait() == (0, "")
    assert platform.sql("SELECT task FROM handover") == [(0,)]
    with epochd.connect() as client:
        assert None in client.follow("tasks/0")
    start("host")
    until(lambda: platform.sql("SELECT 1 FROM task WHERE is_done"))
    assert platform.sql("SELECT notes FROM task") == [([f"0.{step}" for step in range(20)],)]
    assert platform.sql("SELECT task FROM handover") == []


def test_a_scheduler_that_is_paused_past_its_ttl_queues_again(
    platform: Server, workers: Workers
) -> None:
    with epochd.connect() as client:
        with client.grant("scheduler"):
            url = platform.url("scheduler")
            standby = workers.start("pool_member.py", "scheduler", "standby", url, "1", "1")
            until(lambda: client.get("scheduler").waiting == 1)
            standby.process.send_signal(signal.SIGSTOP)
            until(lambda: client.get("scheduler").waiting == 0)
            standby.process.send_signal(signal.SIGCONT)
            until(lambda: client.get("scheduler").waiting == 1)
        assert client.get("scheduler").holder == "standby"
        # It also stands by again after a pause as the leader, although no task changes.
        standby.process.send_signal(signal.SIGSTOP)
        with client.grant("scheduler", wait="1m"):
            standby.process.send_signal(signal.SIGCONT)
            until(lambda: client.get("scheduler").waiting == 1)


def test_a_watch_sees_each_change_once_across_a_killed_leader_and_reports_a_restore(
    tmp_path: Path,
) -> None:
    expected: list[tuple[str, int]] = []

    def change() -> None:
        for _ in range(20):
            epoch = former_grant(client, "watched").epoch
            expected.extend([("granted", epoch), ("released", epoch)])

    with Site(tmp_path) as site:
        site.start_cluster(3)
        client = site.enter_context(epochd.connect(ttl=PATIENCE, deadline=PATIENCE))
        # Each watch starts at another node, so one of them loses its node.
        nodes = os.environ["EPOCHCTL_ENDPOINTS"].split(",")
        readers = [epochd.connect(nodes[at:] + nodes[:at], deadline=PATIENCE) for at in range(3)]
        watches = [site.enter_context(site.enter_context(it).watch("watched")) for it in readers]
        leaders = client.follow("leader")
        assert next(leaders) is None
        change()
        epochctl("backup", "save", str(tmp_path / "backup"))
        with site.leader_killed():
            change()
        change()
        for watch in watches:
            assert [
                (it.kind, it.epoch) for it in itertools.islice(watch, len(expected))
            ] == expected

        restore = ["restore", "backup", "--root-key=cluster/root-key.json", "--out=restored"]
        command = [os.environ["EPOCHD_BIN"], *restore, "--drop-tokens=none"]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
        site.restart_from("restored")
        site.wait_for_service()
        with client.grant("leader") as leader, client.grant("watched"):
            for watch in watches * 2:
                with pytest.raises(epochd.EventsMissed, match="list"):
                    next(watch)
            assert next(filter(None, leaders)).epoch == leader.epoch
            listed = client.list("watched")
        with client.watch("watched", after=listed.cursor) as watch:
            assert next(watch).ended == listed[0].epoch
