"""Tests records, from blocking and from async code."""

from __future__ import annotations

import runpy
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest
from support import EXAMPLES, epochctl, former_grant, in_event_loop, until

import epochd


def test_a_record_outlives_its_writer_with_revision_and_intent(
    client: epochd.Client, scope: str
) -> None:
    assert client.get_record(scope) == epochd.Record(None, 0, None, None)
    with client.grant(scope) as writer:
        first = writer.put_record("é", intent="i", expected_revision=0)
    with client.grant(scope) as g:
        assert g.get_record() == epochd.Record("é".encode(), first.revision, writer.epoch, None)
        assert g.put_record("é", intent="i") == epochd.RecordChange(first.revision, True)
        with pytest.raises(epochd.IntentReused):
            g.put_record("é", intent="i", ttl=60)
        with pytest.raises(epochd.RevisionMismatch):
            g.delete_record(expected_revision=0)
        for value in (b"\xff" * length for length in [4096, 3, 2, 0]):
            g.put_record(value)
            assert client.get_record(scope).value == value
        assert g.get_record()
        assert [g.delete_record().deleted for _ in range(2)] == [True, False]
        assert not g.get_record()


def test_unnamed_writes_never_push_a_named_intent_out(client: epochd.Client, scope: str) -> None:
    with client.grant(scope) as g:
        g.put_record("0", intent="start")
        for page in range(1, 41):
            g.put_record(str(page))
    with client.grant(scope) as g:
        assert g.put_record("0", intent="start").replayed
        assert g.get_record().text == "40"


@in_event_loop
async def test_async_code_writes_lists_and_deletes(client: epochd.Client, scope: str) -> None:
    async with client.grant(scope) as g:
        await g.aput_record("abc", ttl=timedelta(days=365))
        [listed] = await client.alist_records(scope)
        assert (listed.scope, listed.size, listed.epoch) == (scope, 3, g.epoch)
        assert (await g.aget_record()).expires == listed.written + timedelta(days=365)
        assert (await g.adelete_record(intent="done")).deleted
    assert not await client.aget_record(scope)
    assert await client.alist_records(scope) == []


def test_a_record_expires_but_not_under_its_holder(client: epochd.Client, scope: str) -> None:
    with client.grant(f"{scope}/held") as held:
        held.put_record("x", ttl=1)
        with client.grant(f"{scope}/free") as free:
            free.put_record("x", ttl="1s")
        until(lambda: not client.get_record(free.scope))
        assert [record.scope for record in client.list_records(scope)] == [held.scope]
    assert client.list_records(scope) == []


def test_threads_of_one_grant_all_write(client: epochd.Client, scope: str) -> None:
    with client.grant(scope) as g, ThreadPoolExecutor(24) as threads:
        pages = [str(page) for page in range(48)]
        changes = threads.map(g.put_record, pages)
        by_revision = {change.revision: page for change, page in zip(changes, pages)}
        assert len(by_revision) == len(pages)
        assert g.get_record().text == by_revision[max(by_revision)]


def test_a_grant_that_has_ended_writes_nothing(client: epochd.Client, scope: str) -> None:
    with pytest.raises(epochd.GrantLost):
        former_grant(client, scope).put_record("late")
    with pytest.raises(epochd.GrantLost), client.grant(scope) as g:
        epochctl("revoke", scope)
        g.put_record("late")
    assert not client.get_record(scope)


def test_bad_arguments_are_named(client: epochd.Client, scope: str) -> None:
    cases: dict[str, list[Any]] = {
        "value": [None, 7, "x" * 4097],
        "ttl": [0, "366d", "soon", float("nan")],
        "intent": [""],
        "expected_revision": [-1],
    }
    with client.grant(scope) as g:
        for name, values in cases.items():
            for value in values:
                with pytest.raises(epochd.UsageError, match=name):
                    g.put_record(**{"value": "x", name: value})
    with pytest.raises(epochd.UsageError, match="prefix"):
        client.list_records("a\n")


def test_the_manuals_crawl_resumes(
    client: epochd.Client, capsys: pytest.CaptureFixture[str]
) -> None:
    with client.grant("crawls/acme") as g:
        g.put_record("2")
    for _ in range(2):
        runpy.run_path(str(EXAMPLES / "resume_crawl.py"))
    assert capsys.readouterr().out == "crawling page 3\n"
