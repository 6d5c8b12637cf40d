"""Tests holding a scope in a blocking program."""

from __future__ import annotations

import gc
import os
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import jwt
import pytest
from support import PATIENCE, epochctl, holder_of, revoke, until, waiting_for

import epochd


def test_a_block_holds_its_scope_and_gives_it_back(client: epochd.Client, scope: str) -> None:
    with client.grant(scope, metadata="nightly", audience="ledger", signatures=2) as g:
        state = epochctl("get", scope)
        assert (state["holder"], state["epoch"], state["metadata"]) == (
            "tester",
            g.epoch,
            "nightly",
        )
        first, _second = g.certificate.split(",")
        claims = jwt.decode(first, options={"verify_signature": False})
        assert (claims["aud"], claims["fence"]["incarnation"]) == (["ledger"], g.incarnation)
        assert not g.lost and not g.lost.wait(0)
        g.check()
    assert holder_of(scope) is None
    assert g.lost
    with pytest.raises(epochd.GrantLost, match="released"):
        g.check()


def test_an_error_in_the_block_comes_out_and_frees_the_scope(
    client: epochd.Client, scope: str
) -> None:
    with pytest.raises(ZeroDivisionError), client.grant(scope) as first:
        raise ZeroDivisionError
    with client.grant(scope) as second:
        assert second.epoch > first.epoch


@pytest.mark.parametrize("wait", [0, "50ms"])
def test_a_scope_that_stays_held_is_refused(
    client: epochd.Client, scope: str, wait: float | str
) -> None:
    with (
        client.grant(scope),
        pytest.raises(epochd.ScopeHeld, match=f"{scope}.*`wait`") as held,
    ):
        client.grant(scope, wait=wait).__enter__()
    assert held.value.retryable


def test_threads_of_one_client_exclude_each_other(client: epochd.Client, scope: str) -> None:
    inside = threading.Lock()
    epochs: list[int] = []

    def work(_: int) -> None:
        with client.grant(scope, wait=PATIENCE) as g:
            assert inside.acquire(blocking=False)
            # The first holder waits until the five other threads are queued.
            until(lambda: epochs or waiting_for(scope) == 5)
            epochs.append(g.epoch)
            inside.release()

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, range(6)))
    assert epochs == sorted(set(epochs)) and len(epochs) == 6


def test_a_loss_sets_lost_and_raises_at_the_check_and_at_the_end(
    client: epochd.Client, scope: str
) -> None:
    with pytest.raises(epochd.GrantLost, match="revoked") as lost, client.grant(scope) as g:
        revoke(g)
        assert g.lost.wait(PATIENCE) and g.lost.is_set()
        with pytest.raises(epochd.GrantLost):
            g.check()
    assert lost.value.reason == "EPOCH_SUPERSEDED"
    # The error must survive pickling, which is how a process pool returns it.
    copy = pickle.loads(pickle.dumps(lost.value))
    assert (type(copy), str(copy), copy.detail) == (
        epochd.GrantLost,
        str(lost.value),
        lost.value.detail,
    )


def test_a_stall_limit_ends_only_the_grant_that_makes_no_progress(
    client: epochd.Client, scope: str
) -> None:
    with client.grant(f"{scope}/busy", ttl=4, stall_limit=1) as busy:
        stalled = pytest.raises(epochd.GrantLost, match="progress")
        with stalled, client.grant(scope, ttl=4, stall_limit=1) as stuck:
            while not stuck.lost.wait("50ms"):
                busy.progress()


def test_closing_the_client_ends_its_grants_and_waits(scope: str) -> None:
    # The waiter queues for a scope that another client holds. If the same client held that scope,
    # close() could release it first, and the waiter would get it before its wait was cancelled.
    taken = f"{scope}/taken"
    client = epochd.connect()
    with (
        ThreadPoolExecutor(1) as pool,
        epochd.connect() as other,
        other.grant(taken),
        pytest.raises(epochd.GrantLost),
        client.grant(scope),
    ):
        waiter = pool.submit(client.grant(taken, wait=PATIENCE).__enter__)
        until(lambda: waiting_for(taken) == 1)
        client.close()
        assert (holder_of(scope), waiting_for(taken)) == (None, 0)
    with pytest.raises(epochd.UsageError, match="closed"):
        waiter.result()
    with pytest.raises(epochd.UsageError, match="closed"):
        client.grant(scope).__enter__()


def test_closed_clients_leave_no_connections_behind(scope: str) -> None:
    def use() -> None:
        with epochd.connect() as client, client.grant(scope):
            pass

    use()
    before = len(os.listdir("/proc/self/fd"))
    gc.disable()
    try:
        for _ in range(5):
            use()
        until(lambda: len(os.listdir("/proc/self/fd")) <= before)
    finally:
        gc.enable()


def test_the_current_grant_is_the_innermost_one(client: epochd.Client, scope: str) -> None:
    with client.grant(scope) as outer:
        with client.grant(f"{scope}/inner") as inner:
            assert epochd.current_grant() is inner
            assert epochd.current_grant(scope) is outer
            with pytest.raises(epochd.UsageError, match="no grant of 'other'"):
                epochd.current_grant("other")
        assert epochd.current_grant() is outer
    with pytest.raises(epochd.UsageError, match="no grant"):
        epochd.current_grant()


@dataclass
class Report:
    id: str


def test_a_fenced_function_runs_under_the_scope_of_its_arguments(
    client: epochd.Client, report_id: str
) -> None:
    @epochd.fenced("{folder}/{report.id}")
    def write(report: Report, folder: str = "reports") -> epochd.Grant:
        assert holder_of(f"{folder}/{report.id}") == "tester"
        return epochd.current_grant()

    assert write(Report(report_id)).scope == f"reports/{report_id}"
    # A plain thread inherits no context, so @fenced falls back to the only open client.
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(write, Report(report_id), folder="{x}").result().lost
        with epochd.connect(), pytest.raises(epochd.UsageError, match="client="):
            pool.submit(write, Report(report_id)).result()


def test_a_fenced_function_without_any_client_connects_by_the_environment(report_id: str) -> None:
    @epochd.fenced("reports/{id}")
    def holder(id: str) -> bool:
        return holder_of(f"reports/{id}") == epochd.current_grant().holder

    assert holder(report_id)
