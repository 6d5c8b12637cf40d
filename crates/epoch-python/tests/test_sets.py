"""Tests `grant_any` and `grant_all`."""

from __future__ import annotations

import asyncio
import itertools
import math
import sqlite3
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import Any

import psycopg
import pytest
from support import PATIENCE, in_event_loop, revoke, until

import epochd
from epochd import _settings


def slots(scope: str, count: int) -> list[str]:
    return [f"{scope}/{number}" for number in range(count)]


async def until_waiting(client: epochd.Client, scope: str, count: int) -> None:
    await asyncio.to_thread(until, lambda: client.get(scope).waiting == count)


def test_each_block_gets_another_scope_of_the_set(client: epochd.Client, scope: str) -> None:
    names = slots(scope, 3)
    with ExitStack() as blocks:
        grants = [blocks.enter_context(client.grant_any(iter(names))) for _ in names]
        assert sorted(g.scope for g in grants) == names
        assert epochd.current_grant() is epochd.current_grant(grants[2].scope) is grants[2]
        grants[0].put_record("mine")
        assert client.get_record(grants[0].scope).epoch == grants[0].epoch
        for wait in (0, 0.01):
            with pytest.raises(epochd.ScopeHeld, match=r"set \(.*/0 and 2 more\) is taken") as held:
                client.grant_any(names, wait=wait).__enter__()
            assert held.value.holder is None
    assert client.list(scope) == []


def test_a_set_is_parsed_once_and_repetitions_do_not_count(
    client: epochd.Client, scope: str
) -> None:
    names = slots(scope, 1024)
    assert _settings.scope_set(names) is _settings.scope_set(iter(slots(scope, 1024)))
    with client.grant_any(names * 3) as g:
        assert g.scope in names


@pytest.mark.parametrize(
    ("method", "scopes", "words"),
    [
        ("grant_any", lambda: "a/1", "not a str; for one scope, call grant"),
        ("grant_any", lambda: None, "takes a list of scopes"),
        ("grant_any", lambda: [], "empty"),
        ("grant_any", lambda: ["a", ""], "empty"),
        ("grant_any", lambda: range(3), "each scope must be a str, not int"),
        ("grant_any", lambda: [["a"]], "each scope must be a str, not list"),
        ("grant_any", lambda: map(str, itertools.count()), "more than 1024"),
        ("grant_all", lambda: "ab", "not a str"),
        ("grant_all", lambda: [], "give 1 to 64"),
        ("grant_all", lambda: map(str, itertools.count()), "more than 64"),
        ("grant_all", lambda: ["a", "b", "b"], "'b' is repeated"),
    ],
)
def test_bad_scopes_are_refused_at_once(
    client: epochd.Client, method: str, scopes: Callable[[], Any], words: str
) -> None:
    with pytest.raises(epochd.UsageError, match=words):
        getattr(client, method)(scopes())


@in_event_loop
async def test_agents_take_turns_in_the_order_in_which_they_queued(
    client: epochd.Client, scope: str
) -> None:
    names, count = slots(scope, 2), 5
    turns: asyncio.Queue[tuple[int, str, asyncio.Event]] = asyncio.Queue()

    async def agent(number: int) -> None:
        while True:
            async with client.grant_any(names, wait=math.inf) as g:
                turns.put_nowait((number, g.scope, done := asyncio.Event()))
                await done.wait()

    agents, running = [], []
    for number in range(count):
        agents.append(asyncio.create_task(agent(number)))
        if number < len(names):
            running.append(await turns.get())
        await until_waiting(client, names[0], number + 1 - len(running))
    for turn in range(len(names), 2 * count):
        _, freed, done = running.pop(0)
        done.set()
        running.append(await turns.get())
        assert running[-1][:2] == (turn % count, freed)
        await until_waiting(client, names[0], count - len(names))
    for task in agents:
        task.cancel()
    await asyncio.wait(agents)
    assert await client.alist(scope) == []
    assert (await client.aget(names[0])).waiting == 0


@in_event_loop
async def test_closing_the_client_ends_a_wait_without_a_limit(
    client: epochd.Client, scope: str
) -> None:
    other = epochd.connect()
    async with client.grant(scope):
        waiter = asyncio.create_task(other.grant_any([scope], wait="forever").__aenter__())
        await until_waiting(client, scope, 1)
        await other.aclose()
        with pytest.raises(epochd.UsageError, match="closed during the wait"):
            await waiter
    assert not client.get(scope).held


def test_a_scope_that_is_kept_for_the_callers_transaction_is_its_choice_from_a_set(
    client: epochd.Client, database_url: str, scope: str
) -> None:
    with psycopg.connect(database_url) as db:
        with client.grant_any(slots(scope, 3)) as first:
            first.admit(db)
        with client.grant_any(slots(scope, 3)) as second, pytest.raises(epochd.ScopeHeld):
            assert (second.scope, second.epoch) == (first.scope, first.epoch)
            client.grant(first.scope).__enter__()
    until(lambda: not client.list(scope))


def test_all_scopes_are_granted_or_none(client: epochd.Client, scope: str) -> None:
    b, a = names = [f"{scope}/b", f"{scope}/a"]
    with client.grant(a):
        with pytest.raises(epochd.ScopeHeld, match=f"{a}.*no scope was acquired") as held:
            client.grant_all(names).__enter__()
        assert held.value.holder == "tester"
        assert not client.get(b).held
    with client.grant_all(iter(names), metadata="both", proof=True) as grants:
        listed = [(it.scope, it.epoch, it.metadata) for it in client.list(scope)]
        assert listed == [(g.scope, g.epoch, "both") for g in reversed(grants)]
        assert epochd.current_grant(b) is grants[0]
        with pytest.raises(epochd.UsageError, match="say which"):
            epochd.current_grant()
        with pytest.raises(epochd.UsageError, match="cannot be detached: grant_all"):
            grants[0].detach()
    assert all(g.lost for g in grants)
    assert client.list(scope) == []


def test_one_transaction_writes_under_several_grants_after_a_barrier_for_each(
    client: epochd.Client, database_url: str, scope: str, report_id: str
) -> None:
    fences = "SELECT scope, epoch FROM epoch_guard.fences WHERE starts_with(scope, %s) ORDER BY 1"
    insert, ids = "INSERT INTO report VALUES (%s), (%s)", slots(report_id, 2)
    with (
        psycopg.connect(database_url, autocommit=True) as db,
        client.grant_all(slots(scope, 2), barriers=[db]) as (a, b),
    ):
        assert db.execute(fences, [scope]).fetchall() == [(a.scope, a.epoch), (b.scope, b.epoch)]
        with pytest.raises(psycopg.DatabaseError) as unadmitted, a.transaction(db):
            db.execute(insert, ids)
        assert unadmitted.value.sqlstate == "ZE007"
        with a.transaction(db):
            b.admit(db)
            db.execute(insert, ids)
        assert len(db.execute("SELECT FROM report WHERE id = ANY(%s)", [ids]).fetchall()) == 2


def test_sqlite_takes_one_transaction_under_several_grants(
    client: epochd.Client, scope: str
) -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE account (id)")
        epochd.sqlite.install(db)
        epochd.sqlite.protect(db, "account")
        with client.grant_all(slots(scope, 2), barriers=[db]) as (a, b), a.transaction(db):
            b.admit(db)
            db.execute("INSERT INTO account VALUES (0), (1)")
        assert db.execute("SELECT count(*) FROM account").fetchall() == [(2,)]


def test_only_the_scope_of_an_open_transaction_is_kept(
    client: epochd.Client, database_url: str, scope: str
) -> None:
    with psycopg.connect(database_url) as db:
        with client.grant_all(slots(scope, 3)) as grants:
            grants[1].admit(db)
        assert [it.scope for it in client.list(scope)] == [grants[1].scope]
        with pytest.raises(epochd.ScopeHeld, match="commit the open transaction"):
            client.grant_all(slots(scope, 3)).__enter__()
    until(lambda: not client.list(scope))


@in_event_loop
async def test_the_loss_of_one_grant_ends_the_block_and_frees_the_others(
    client: epochd.Client, scope: str
) -> None:
    with pytest.raises(epochd.GrantLost, match=f"{scope}/1"):
        async with client.grant_all(slots(scope, 3)) as grants:
            revoke(grants[1])
            await asyncio.sleep(PATIENCE)
    assert await client.alist(scope) == []


@in_event_loop
async def test_the_loss_of_all_grants_cancels_the_block_once(
    client: epochd.Client, scope: str
) -> None:
    other = epochd.connect()
    has_cleaned_up = False
    with pytest.raises(epochd.GrantLost):
        async with other.grant_all(slots(scope, 3)):
            try:
                await other.aclose()
                await asyncio.sleep(PATIENCE)
            finally:
                await asyncio.to_thread(until, lambda: not client.list(scope))
                has_cleaned_up = True
    assert has_cleaned_up
