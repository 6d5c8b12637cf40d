"""This module has what both checkpointers share: SQL, and the lookup of a thread's grant."""

from __future__ import annotations

import contextvars
import functools
import string
from collections.abc import Iterable, Sequence
from typing import Any, Callable, Optional, TypeVar, cast

from . import _native, _settings
from ._current import current_grant
from ._errors import UsageError
from ._grant import Grant

GrantFor = Callable[[str], Optional[Grant]]
Method = TypeVar("Method", bound=Callable[..., Any])

TABLES = ("checkpoints", "checkpoint_blobs", "checkpoint_writes")

THREADS_OF_RUNS = "SELECT DISTINCT thread_id FROM checkpoints WHERE metadata ->> 'run_id' = ANY(%s)"

_OF_RUNS = "thread_id = ANY(%(threads)s) AND metadata ->> 'run_id' = ANY(%(runs)s)"
_KEPT = f"thread_id = ANY(%(threads)s) AND ({_OF_RUNS}) IS NOT TRUE"
_ORPHANED = f"""{_KEPT} AND (thread_id, checkpoint_ns, parent_checkpoint_id) IN (
    SELECT thread_id, checkpoint_ns, checkpoint_id FROM checkpoints WHERE {_OF_RUNS})"""
_BLOBS = """SELECT thread_id, checkpoint_ns, key, value
    FROM checkpoints, jsonb_each_text(checkpoint -> 'channel_versions')"""

#: Finds a thread whose remaining checkpoints depend on the runs to be deleted. Between snapshots,
#: LangGraph rebuilds a DeltaChannel from the writes of a checkpoint's ancestors.
NEEDS_RUNS = f"""SELECT thread_id FROM checkpoints
    WHERE {_ORPHANED} AND metadata ? 'counters_since_delta_snapshot' LIMIT 1"""

#: Deletes the checkpoints of some runs. Checkpoints share the blobs of unchanged channels, so a
#: blob is deleted only with the last checkpoint that uses it.
DELETE_RUNS = (
    f"""DELETE FROM checkpoint_blobs WHERE (thread_id, checkpoint_ns, channel, version) IN (
        {_BLOBS} WHERE {_OF_RUNS} EXCEPT {_BLOBS} WHERE {_KEPT})""",
    f"""DELETE FROM checkpoint_writes WHERE (thread_id, checkpoint_ns, checkpoint_id) IN (
        SELECT thread_id, checkpoint_ns, checkpoint_id FROM checkpoints WHERE {_OF_RUNS})""",
    f"UPDATE checkpoints SET parent_checkpoint_id = NULL WHERE {_ORPHANED}",
    f"DELETE FROM checkpoints WHERE {_OF_RUNS}",
)

HAS_CHECKPOINTS = "SELECT thread_id FROM checkpoints WHERE thread_id = %(target)s LIMIT 1"

#: Copies a thread in one statement, so that all tables are read from one snapshot. The statement
#: names only the column thread_id, so it also copies columns that LangGraph adds later.
COPY_THREAD = "WITH {} SELECT".format(
    ", ".join(
        f"""copy_{table} AS (INSERT INTO {table} SELECT copied.* FROM {table} original,
        jsonb_populate_record(original, jsonb_build_object('thread_id', %(target)s::text)) copied
        WHERE original.thread_id = %(source)s)"""
        for table in TABLES
    )
)

#: LangGraph's prune needs this isolation level. It is set first, because a transaction cannot
#: change its level after the admission's query.
FOR_PRUNE = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"
#: The most tries of a prune. At REPEATABLE READ, an admission fails if a concurrent write has just
#: committed, and the next try succeeds with a new snapshot.
PRUNE_TRIES = 10


class ThreadScopes:
    """Maps a LangGraph thread to its scope, and finds the caller's grant of that scope."""

    def __init__(self, template: str, grant_for: GrantFor | None) -> None:
        self.template = _settings.text("scope", template)
        self._grant_for = grant_for or _grant_if_held
        try:
            self._parts = list(string.Formatter().parse(template))
        except ValueError as error:
            raise UsageError(f"the scope {template!r} is not a template: {error}") from None
        for _, field, spec, conversion in self._parts:
            if field is not None and (field.strip() != "thread_id" or spec or conversion):
                raise UsageError(
                    f"the scope {template!r} may have only {{thread_id}} in braces, as in "
                    "'threads/{thread_id}'"
                )

    def scope_of(self, thread_id: object) -> str:
        parts = (text if f is None else f"{text}{thread_id}" for text, f, _, _ in self._parts)
        return "".join(parts)

    def grant_of(self, thread_id: object) -> Grant | None:
        return self._grant_for(self.scope_of(thread_id))

    def required(self, thread_ids: Iterable[object]) -> list[tuple[str, Grant]]:
        """Returns each thread's scope and grant, sorted so that two writers cannot deadlock."""
        owned = []
        for scope in sorted({self.scope_of(thread_id) for thread_id in thread_ids}):
            grant = self._grant_for(scope)
            if grant is None:
                raise UsageError(
                    f"nothing was stored, because {scope!r} is not held here; run the graph inside "
                    f"`with client.grant({scope!r}):`, or give the saver grant_for="
                )
            owned.append((scope, grant))
        return owned

    def protection(self, guard_schema: str) -> tuple[str, tuple[object, ...]]:
        """Returns the statement that protects the tables, and its parameters."""
        schema = _native.quoted_schema(_settings.text("guard_schema", guard_schema))
        statement = f"SELECT {schema}.protect(name::regclass, %s) FROM unnest(%s::text[]) name"
        return statement, (self.template, list(TABLES))


def _grant_if_held(scope: str | None = None) -> Grant | None:
    try:
        return current_grant(scope)
    except UsageError:
        return None


def keeps_context(method: Method) -> Method:
    """Makes a method run in the context in which it was looked up, if that context has a grant.

    When a synchronous graph runs nodes in parallel, it calls `put_writes` from the callbacks of
    futures. Those callbacks do not have the caller's context, so they cannot find its grant. But
    the graph looks `put_writes` up once, in the caller's context, when the run begins.
    """

    def bind(saver: object) -> Callable[..., Any]:
        bound: Callable[..., Any] = method.__get__(saver)
        if _grant_if_held() is None:
            return bound
        context = contextvars.copy_context()
        # Each call gets a copy, because only one thread at a time can enter a context.
        return functools.wraps(bound)(lambda *a, **k: context.copy().run(bound, *a, **k))

    return cast(Method, property(bind))


def ids(name: str, values: Sequence[object]) -> list[str]:
    if isinstance(values, str):
        raise TypeError(f"{name} must be a sequence of ids, not a str; write [{values!r}]")
    return [str(value) for value in values]


def require_autocommit(connection: object) -> None:
    """Refuses a single connection without autocommit, on which nothing would commit.

    A pool is accepted, because it commits when a connection is returned to it.
    """
    if not getattr(connection, "autocommit", True):
        raise UsageError(
            "the connection would never commit a checkpoint, and would keep the fence locked; "
            "connect with autocommit=True"
        )


def runs_are_needed(thread_id: str) -> UsageError:
    return UsageError(
        f"later checkpoints of thread {thread_id!r} rebuild a DeltaChannel from these runs; "
        "delete the later runs with them"
    )


def target_is_taken(thread_id: str) -> UsageError:
    return UsageError(f"thread {thread_id!r} has checkpoints; delete it, or copy to a new thread")
