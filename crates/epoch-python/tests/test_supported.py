"""Tests setups in which the package cannot keep its guarantees.

The package must refuse them before it holds a scope or admits a write.
"""

from __future__ import annotations

import sys
from types import SimpleNamespace

import httpx
import pytest
from databases import Database, entered
from support import holder_of, in_event_loop

import epochd
from epochd import _supported


@pytest.mark.parametrize(
    "database",
    ["psycopg", "psycopg2", "asyncpg", "django", "sqlalchemy-psycopg-session"],
    indirect=True,
)
@in_event_loop
async def test_a_drivers_next_major_version_is_refused(
    client: epochd.Client, database: Database, scope: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    library = database.driver.partition("-")[0]
    async with database.connect() as db, client.grant(scope) as g:
        monkeypatch.setattr(f"{library}.__version__", "99.0")
        with pytest.raises(epochd.UsageError, match=rf"(?i)99\.0.*supports {library} \d"):
            async with entered(g.transaction(db.connection)):
                pass
    assert database.fence(scope) == []


def test_a_library_without_its_hook_is_refused(
    client: epochd.Client, scope: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(httpx.Client, "_send_single_request")
    unsupported = pytest.raises(epochd.UsageError, match="supports httpx 0.28")
    with client.grant(scope) as g, httpx.Client() as http, unsupported:
        epochd.Gateway("http://127.0.0.1").bind(g, http)


def test_an_interpreter_that_hides_references_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.getrefcount", lambda _: 1)
    monkeypatch.setattr("gc.get_referrers", lambda _: [])
    for check in (_supported._require_reference_counts, _supported.require_referrers):
        with pytest.raises(epochd.UsageError, match="supports CPython"):
            check.__wrapped__()


def test_eventlet_is_refused_before_the_scope_is_taken(
    client: epochd.Client, scope: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    patched: set[str] = set()
    patcher = SimpleNamespace(is_monkey_patched=patched.__contains__)
    monkeypatch.setitem(sys.modules, "eventlet.patcher", patcher)
    with client.grant(scope):
        patched.add("thread")
    with pytest.raises(epochd.UsageError, match="use gevent"), client.grant(scope):
        pytest.fail("the block has begun")
    assert holder_of(scope) is None
