"""What the blocking and the async checkpointer share: a thread's grant, and SQL."""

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

#: Between its snapshots, a DeltaChannel is rebuilt from the writes of a checkpoint's ancestors.
NEEDS_RUNS = f"""SELECT thread_id FROM checkpoints
    WHERE {_ORPHANED} AND metadata ? 'counters_since_delta_snapshot' LIMIT 1"""

#: Checkpoints share the blobs of unchanged channels, so a blob goes with the last one that uses it.
DELETE_RUNS = (
    f"""DELETE FROM checkpoint_blobs WHERE (thread_id, checkpoint_ns, channel, version) IN (
        {_BLOBS} WHERE {_OF_RUNS} EXCEPT {_BLOBS} WHERE {_KEPT})""",
    f"""DELETE FROM checkpoint_writes WHERE (thread_id, checkpoint_ns, checkpoint_id) IN (
        SELECT thread_id, checkpoint_ns, checkpoint_id FROM checkpoints WHERE {_OF_RUNS})""",
    f"UPDATE checkpoints SET parent_checkpoint_id = NULL WHERE {_ORPHANED}",
    f"DELETE FROM checkpoints WHERE {_OF_RUNS}",
)

HAS_CHECKPOINTS = "SELECT thread_id FROM checkpoints WHERE thread_id = %(target)s LIMIT 1"

#: One statement, so that all tables are read at one moment. It names no column but the thread's,
#: so it also copies those that LangGraph adds later.
COPY_THREAD = "WITH {} SELECT".format(
    ", ".join(
        f"""copy_{table} AS (INSERT INTO {table} SELECT copied.* FROM {table} original,
        jsonb_populate_record(original, jsonb_build_object('thread_id', %(target)s::text)) copied
        WHERE original.thread_id = %(source)s)"""
        for table in TABLES
    )
)

#: LangGraph's prune asks for this level, which a transaction cannot change after its admission.
FOR_PRUNE = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"
#: At that level an admission fails if another write has just committed. The next try sees it.
PRUNE_TRIES = 10


class ThreadScopes:
    """Maps a thread to its scope, and finds the caller's grant of it."""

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
        """Each thread's scope and grant. They are sorted, so that two writers cannot deadlock."""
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
        """The statement that protects the tables, and its values."""
        schema = _native.quoted_schema(_settings.text("guard_schema", guard_schema))
        statement = f"SELECT {schema}.protect(name::regclass, %s) FROM unnest(%s::text[]) name"
        return statement, (self.template, list(TABLES))


def _grant_if_held(scope: str | None = None) -> Grant | None:
    try:
        return current_grant(scope)
    except UsageError:
        return None


def keeps_context(method: Method) -> Method:
    """A method that is looked up under a grant runs in that context, whichever thread calls it.

    A blocking graph saves the writes of parallel nodes from the callbacks of futures, which run
    outside of any context. But it looks up `put_writes` once, in the caller's, as the run begins.
    """

    def bind(saver: object) -> Callable[..., Any]:
        bound: Callable[..., Any] = method.__get__(saver)
        if _grant_if_held() is None:
            return bound
        context = contextvars.copy_context()
        # A context can be entered by one thread at a time.
        return functools.wraps(bound)(lambda *a, **k: context.copy().run(bound, *a, **k))

    return cast(Method, property(bind))


def ids(name: str, values: Sequence[object]) -> list[str]:
    if isinstance(values, str):
        raise TypeError(f"{name} must be a sequence of ids, not a str; write [{values!r}]")
    return [str(value) for value in values]


def require_autocommit(connection: object) -> None:
    """A pool commits when it takes a connection back. On a single connection nothing would."""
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
