"""Tests seeing who holds what: `get`, `list`, `watch` and `follow`, also across a handover."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest
from support import PATIENCE, in_event_loop, until

import epochd


def test_get_list_and_a_refusal_name_the_holder(client: epochd.Client, scope: str) -> None:
    assert client.get(scope) == epochd.ScopeState(scope, False, None, None, None, None, False, 0)
    with client.watch(scope) as events, client.grant(scope, metadata="10.0.0.7:80") as g:
        granted = next(events).time
        state = epochd.ScopeState(scope, True, "tester", "10.0.0.7:80", g.epoch, granted, False, 0)
        assert client.get(scope) == state
        assert client.list(scope) == [state]
        with pytest.raises(epochd.ScopeHeld, match="is held by 'tester'") as held:
            client.grant(scope).__enter__()
        assert held.value.holder == "tester"


def test_a_watch_goes_on_from_a_lists_cursor_and_from_an_events(
    client: epochd.Client, scope: str
) -> None:
    with client.grant(f"{scope}/a", metadata="first") as a:
        listed = client.list(scope)
    with client.grant(f"other/{scope}"), client.grant(f"{scope}/b") as b:
        pass
    with client.watch(prefix=scope, after=listed.cursor) as events:
        seen = [next(events) for _ in range(3)]
    assert [(it.kind, it.scope, it.epoch, it.ended, it.holder, it.metadata) for it in seen] == [
        ("released", a.scope, a.epoch, a.epoch, "tester", "first"),
        ("granted", b.scope, b.epoch, None, "tester", ""),
        ("released", b.scope, b.epoch, b.epoch, "tester", ""),
    ]
    assert seen[0].granted == listed[0].granted
    with client.watch(prefix=scope, after=seen[1].cursor) as events:
        assert next(events) == seen[2]


@in_event_loop
async def test_cancelled_reads_lose_no_event_and_leave_nothing_behind(
    client: epochd.Client, scope: str
) -> None:
    async with client.watch(scope) as events:
        for _ in range(20):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(events.__anext__(), 0.001)
        assert events._filled is not None and len(events._filled._callbacks) <= 1
        async with client.grant(scope):
            pass
        assert [(await events.__anext__()).kind for _ in range(2)] == ["granted", "released"]
    assert [event async for event in events] == []


@pytest.mark.parametrize("closed", ["watch", "client"])
def test_closing_ends_an_iteration_that_waits(scope: str, closed: str) -> None:
    with ThreadPoolExecutor() as threads, epochd.connect() as client, client.watch(scope) as events:
        reader = threads.submit(list, events)
        until(lambda: events._filled)
        events.close() if closed == "watch" else client.close()
        assert reader.result(PATIENCE) == []


def test_a_watch_that_could_miss_events_or_has_bad_arguments_is_refused(
    client: epochd.Client,
) -> None:
    with pytest.raises(epochd.UsageError, match="begins when its block is entered"):
        next(client.watch("a"))
    cases: list[tuple[dict[str, Any], str]] = [
        ({"scope": "a", "prefix": "a"}, "not both"),
        ({"scope": ""}, "empty"),
        ({"after": "yesterday"}, "`cursor` of a list"),
        ({"after": 7}, "after must be a str"),
    ]
    for arguments, words in cases:
        with pytest.raises(epochd.UsageError, match=words):
            client.watch(**arguments).__enter__()


@in_event_loop
async def test_a_follower_sees_each_leader_and_no_gap_before_a_standby(
    client: epochd.Client, scope: str
) -> None:
    leaders = client.follow(scope)
    assert await leaders.__anext__() is None
    standby = client.grant(scope, wait="forever", metadata="b:80")
    async with client.grant(scope, metadata="a:80") as a:
        first = await leaders.__anext__()
        assert first == epochd.Holding(scope, "tester", "a:80", a.epoch, client.get(scope).granted)
        assert next(client.follow(scope)) == first
        elected = asyncio.create_task(standby.__aenter__())
        await asyncio.to_thread(until, lambda: client.get(scope).waiting)
    second = await leaders.__anext__()
    assert second is not None and (second.metadata, second.epoch) == ("b:80", (await elected).epoch)
    await client.aclose()
    assert [leader async for leader in leaders] == []


def test_a_handover_passes_the_queue_and_names_the_new_holder(
    client: epochd.Client, scope: str
) -> None:
    with client.grant(scope, metadata="a:80") as old:
        handle = old.detach()
    with ThreadPoolExecutor() as threads, client.watch(scope) as events:
        waiter = threads.submit(client.grant(scope, wait=PATIENCE).__enter__)
        until(lambda: client.get(scope).waiting)
        with client.resume(handle, step=1, holder="b", metadata="b:80") as new:
            event = next(events)
            assert (event.kind, event.ended, event.epoch) == ("granted", old.epoch, new.epoch)
            assert (event.holder, event.metadata) == ("b", "b:80")
        client.release(handle)
        assert waiter.result().epoch > new.epoch


def test_a_resume_before_the_first_block_has_ended_keeps_the_grant(
    client: epochd.Client, scope: str
) -> None:
    with ExitStack() as successor:
        with pytest.raises(epochd.GrantLost), client.grant(scope) as old:
            handle = old.detach()
            new = successor.enter_context(client.resume(handle, step=1, holder="b"))
            assert old.lost.wait(PATIENCE)
        new.put_record("still held")
    assert client.release(handle)
