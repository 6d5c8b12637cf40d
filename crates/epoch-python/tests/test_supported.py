"""Tests setups in which the package cannot keep its guarantees.

The package must refuse them before it holds a scope or admits a write.
"""

from __future__ import annotations

import ast
import sys
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from databases import Database, entered
from support import holder_of, in_event_loop

import epochd
from epochd import _private_parts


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
    unsupported = pytest.raises(
        epochd.UsageError,
        match=f"httpx {httpx.__version__} has no `_send_single_request`.*supports httpx 0.28",
    )
    with client.grant(scope) as g, httpx.Client() as http, unsupported:
        epochd.Gateway("http://127.0.0.1").bind(g, http)


def test_each_private_attribute_of_another_library_is_listed() -> None:
    own: set[str] = set()
    used: set[str] = set()
    for file in Path(epochd.__file__).resolve().parent.rglob("*.py"):
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
                own.add(node.name)
            elif isinstance(node, ast.Attribute):
                is_own = isinstance(node.value, ast.Name) and node.value.id == "self"
                (own if is_own else used).add(node.attr)
    private = {name for name in used - own if name.startswith("_") and not name.endswith("__")}
    listed = {name for parts in _private_parts.PARTS.values() for name in parts}
    assert "_top_xact" in private
    assert {name for name in private - listed if not name.startswith("_epochd")} == set()


def test_an_interpreter_that_hides_references_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.getrefcount", lambda _: 1)
    monkeypatch.setattr("gc.get_referrers", lambda _: [])
    for check in (_private_parts._require_reference_counts, _private_parts.require_referrers):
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
