"""Tests worker processes that stop, spin, fork, are interrupted, exit, or are very busy."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import psycopg
import pytest
from support import IS_LONG, Workers, epochctl, holder_of, until, waiting_for

import epochd


def held_under(prefix: str) -> int:
    return len(epochctl("list", "--prefix", prefix)["scopes"])


@pytest.mark.usefixtures("database_url")
def test_the_story_of_a_stopped_worker_whose_late_write_is_refused(
    workers: Workers, admin: psycopg.Connection[Any], scope: str, report_id: str, tmp_path: Path
) -> None:
    a = workers.start("story_worker.py", "worker-a", report_id, "4s", str(tmp_path))
    epoch_a = int(a.read_line())
    a.process.send_signal(signal.SIGSTOP)

    b = workers.start("story_worker.py", "worker-b", report_id, "10s", str(tmp_path))
    epoch_b = int(b.read_line())
    b.send_line()
    assert (b.read_line(), b.wait()) == ("written", (0, ""))

    a.send_line()
    a.process.send_signal(signal.SIGCONT)
    refusal = f"Superseded EPOCH_SUPERSEDED: epoch {epoch_a} is below the fence at {epoch_b}"
    assert a.read_line().startswith(refusal)
    assert a.wait() == (0, "")

    report = admin.execute("SELECT body FROM report WHERE id = %s", [report_id])
    assert report.fetchall() == [("by worker-b",)]
    kept = "SELECT holder, epoch, reason FROM epoch_guard.refusals WHERE scope = %s"
    assert admin.execute(kept, [scope]).fetchall() == [("worker-a", epoch_a, "EPOCH_SUPERSEDED")]
    assert (tmp_path / f"draft-{report_id}.txt").read_text() == "by worker-a"


def test_a_call_that_spins_with_the_interpreter_lock_keeps_its_grant(
    workers: Workers, scope: str
) -> None:
    ttl, seconds = ("5", "30") if IS_LONG else ("4", "5")
    worker = workers.start("spin.py", scope, ttl, seconds)
    epoch = int(worker.read_line())
    assert worker.read_line() == "still held"
    state = epochctl("get", scope)
    assert (state["held"], state["epoch"]) == (True, epoch)
    worker.send_line()
    assert worker.wait() == (0, "")


@pytest.mark.parametrize("language", ["Python", "C"])
def test_a_forked_child_takes_its_own_grants_and_leaves_the_parents_alone(
    workers: Workers, scope: str, language: str
) -> None:
    worker = workers.start("forks.py", scope, language)
    assert "does not survive fork; take a grant in the child" in worker.read_line()
    assert "does not survive fork; begin a watch in the child" in worker.read_line()
    lines = [worker.read_line() for _ in range(4)]
    assert lines == ["held by the parent", "True", "child ended with 0", "granted"]
    assert str(holder_of(scope)).endswith(f":{worker.process.pid}")
    worker.send_line()
    assert worker.wait() == (0, "")
    assert held_under(scope) == 0


def test_a_child_with_an_ancestors_process_id_gets_its_own_state() -> None:
    program = """
import os
from epochd._per_process import PerProcess
os.getpid = lambda: 7
state = PerProcess(object)
ancestors = state.own()
if os.fork() == 0:
    os._exit(state.own() is ancestors)
assert os.wait()[1] == 0 and state.own() is ancestors
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_no_thread_wants_the_interpreter_lock_between_calls(
    workers: Workers, scope: str, tmp_path: Path
) -> None:
    assert workers.start("idles.py", scope, str(tmp_path)).wait() == (0, "")


def test_an_exit_with_open_grants_is_clean_and_frees_them(workers: Workers, scope: str) -> None:
    worker = workers.start("exits.py", scope)
    assert worker.read_line() == "holding"
    until(lambda: waiting_for(f"{scope}/main") == 1)
    assert held_under(scope) == 4
    worker.send_line()
    assert worker.wait() == (0, "")
    assert held_under(scope) == 0
    assert holder_of(f"loop/{scope}") is None


def test_ctrl_c_ends_a_wait_and_leaves_nothing_behind(
    client: epochd.Client, workers: Workers, scope: str
) -> None:
    with client.grant(scope):
        worker = workers.start("waits.py", scope)
        until(lambda: waiting_for(scope) == 1)
        worker.process.send_signal(signal.SIGINT)
        assert worker.read_line() == "interrupted"
        assert waiting_for(scope) == 0
        assert worker.read_line() == "watching"
        worker.process.send_signal(signal.SIGINT)
        assert worker.read_line() == "interrupted"
    assert worker.read_line() == "released"
    assert holder_of(scope) is None
    worker.send_line()
    assert worker.wait() == (0, "")


def test_one_process_holds_many_grants(workers: Workers, scope: str) -> None:
    count, ttl, idle_seconds = (1000, "10", "30") if IS_LONG else (30, "60", "0.1")
    worker = workers.start("many.py", scope, str(count), ttl, idle_seconds)
    costs = json.loads(worker.read_line())
    print(costs)
    assert costs["threads"] < 10
    assert held_under(scope) == count
    worker.send_line()
    assert worker.wait() == (0, "")
    assert held_under(scope) == 0


@pytest.mark.parametrize(
    ("style", "count"), [("signals", 30), ("blocking", 40), ("asyncio", 40), ("all", 10)]
)
def test_ctrl_c_at_any_moment_leaves_the_scope_free_and_the_client_working(
    workers: Workers, scope: str, style: str, count: int
) -> None:
    worker = workers.start("interrupts.py", style, scope, str(1000 if IS_LONG else count))
    interrupts = int(worker.read_line())
    print(interrupts)
    assert interrupts > count / 2
    assert worker.wait() == (0, "")


@pytest.mark.parametrize("patched", ["before the import", "after use", "before a fork"])
def test_greenlets_wait_and_hold_without_blocking_each_other(
    workers: Workers, scope: str, patched: str
) -> None:
    worker = workers.start("greenlets.py", patched, scope, "200" if IS_LONG else "10")
    assert worker.read_line() == "done"
    assert worker.wait() == (0, "")
    assert held_under(scope) == 0


@pytest.mark.skipif(
    "EPOCHD_PYTHON" not in os.environ,
    reason="needs the wheel: the workspace's build gives tokio the programs' features",
)
@pytest.mark.parametrize("how", ["once", "twice", "multiprocessing", "no sockets", "crowded"])
def test_a_child_that_closes_all_descriptors_keeps_its_own_sockets_to_itself(
    workers: Workers, scope: str, how: str
) -> None:
    worker = workers.start("daemonises.py", how, scope)
    assert worker.read_line() == "granted"
    assert worker.wait() == (0, "")
