"""LangGraph checkpointers for PostgreSQL that refuse the writes of a replaced worker.

    with FencedSaver.from_conn_string(url) as saver, client.grant("threads/7"):
        builder.compile(checkpointer=saver).invoke(state, {"configurable": {"thread_id": "7"}})

Each write opens a transaction, admits it for the thread's scope, and lets LangGraph's own
saver write in that transaction. LangGraph's tables and format are unchanged.

LangGraph saves from background threads and tasks. These find the graph's grant in a copy of the
caller's context, which LangGraph or `keeps_context` makes.
"""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

try:
    from langchain_core.runnables import RunnableConfig
    from langgraph.checkpoint.base import (
        ChannelVersions,
        Checkpoint,
        CheckpointMetadata,
        CheckpointTuple,
    )
    from langgraph.checkpoint.postgres import Conn, PostgresSaver
    from langgraph.checkpoint.postgres.aio import AsyncPostgresSaver
    from langgraph.checkpoint.postgres.aio import Conn as AsyncConn
    from langgraph.checkpoint.serde.base import SerializerProtocol
    from psycopg import AsyncConnection, AsyncPipeline, Connection, OperationalError, Pipeline
    from psycopg.errors import SerializationFailure
    from psycopg.rows import DictRow, dict_row
except ImportError as error:
    raise ImportError(
        f"{error}; epochd.langgraph needs Python 3.11+ and the package's extra [langgraph]"
    ) from error

from . import _checkpoints as shared
from ._checkpoints import GrantFor, ThreadScopes

__all__ = ["AsyncFencedSaver", "FencedSaver"]

_SCOPE = "threads/{thread_id}"


class FencedSaver(PostgresSaver):
    """A `PostgresSaver` that changes a thread only under a grant of the thread's scope.

    `scope` is the template that gives a thread's scope. By default the saver uses the grant of an
    enclosing block. To override that, pass `grant_for`: a function that returns the grant of a
    scope, or None.

    A write raises `Superseded` or `GrantLost` if the grant has ended, and `UsageError` if there is
    no grant. It then stores nothing. A read needs no grant. If a grant is held, a read first raises
    the fence, so that no earlier worker can add checkpoints after it.
    """

    def __init__(
        self,
        conn: Conn,
        pipe: Pipeline | None = None,
        serde: SerializerProtocol | None = None,
        *,
        scope: str = _SCOPE,
        grant_for: GrantFor | None = None,
    ) -> None:
        shared.require_autocommit(conn)
        super().__init__(conn, pipe, serde)
        self._scopes = ThreadScopes(scope, grant_for)

    @classmethod
    @contextmanager
    def from_conn_string(
        cls,
        conn_string: str,
        *,
        pipeline: bool = False,
        serde: SerializerProtocol | None = None,
        scope: str = _SCOPE,
        grant_for: GrantFor | None = None,
    ) -> Iterator[FencedSaver]:
        """Returns a context manager for a saver that has a connection of its own."""
        with PostgresSaver.from_conn_string(conn_string, pipeline=pipeline) as plain:
            yield cls(plain.conn, plain.pipe, serde, scope=scope, grant_for=grant_for)

    def scope_of(self, thread_id: object) -> str:
        """Returns the scope that a worker must hold while it runs this LangGraph thread."""
        return self._scopes.scope_of(thread_id)

    def protect(self, guard_schema: str = "epoch_guard") -> None:
        """Makes the tables refuse writes of unfenced savers.

        Call it as their owner after `setup`.
        """
        with self._admitted([]) as db:
            db.execute(*self._scopes.protection(guard_schema))

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        self._barrier(config)
        return super().get_tuple(config)

    def list(self, config: RunnableConfig | None, **criteria: Any) -> Iterator[CheckpointTuple]:
        self._barrier(config)
        yield from super().list(config, **criteria)

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        with self._admitted([_thread(config)]) as db:
            return self._plain(db).put(config, checkpoint, metadata, new_versions)

    @shared.keeps_context
    def put_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        with self._admitted([_thread(config)]) as db:
            self._plain(db).put_writes(config, writes, task_id, task_path)

    def delete_thread(self, thread_id: str) -> None:
        with self._admitted([thread_id]) as db:
            self._plain(db).delete_thread(thread_id)

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """Prunes all the threads in one transaction. The caller must hold each thread's scope."""
        for tries in itertools.count(1):
            try:
                with self._admitted(shared.ids("thread_ids", thread_ids), shared.FOR_PRUNE) as db:
                    return self._plain(db).prune(thread_ids, strategy=strategy)
            except SerializationFailure:
                if tries == shared.PRUNE_TRIES:
                    raise

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Deletes the runs' checkpoints. The caller must hold the scope of each affected thread."""
        runs = shared.ids("run_ids", run_ids)
        with self._admitted([]) as db, db.cursor(row_factory=dict_row) as cursor:
            threads = [row["thread_id"] for row in cursor.execute(shared.THREADS_OF_RUNS, [runs])]
        values = {"threads": threads, "runs": runs}
        with self._admitted(threads) as db, db.cursor(row_factory=dict_row) as cursor:
            if row := cursor.execute(shared.NEEDS_RUNS, values).fetchone():
                raise shared.runs_are_needed(row["thread_id"])
            for statement in shared.DELETE_RUNS:
                cursor.execute(statement, values)

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """Copies a thread to an empty thread. The caller must hold only the target's scope."""
        values = {"source": str(source_thread_id), "target": str(target_thread_id)}
        with self._admitted([target_thread_id]) as db:
            if db.execute(shared.HAS_CHECKPOINTS, values).fetchone():
                raise shared.target_is_taken(target_thread_id)
            db.execute(shared.COPY_THREAD, values)

    def _plain(self, db: Connection[DictRow]) -> PostgresSaver:
        return PostgresSaver(db, serde=self.serde)

    def _barrier(self, config: RunnableConfig | None) -> None:
        if config and (grant := self._scopes.grant_of(_thread(config))):
            with self._connection() as db:
                grant._advance_for_read(db)

    @contextmanager
    def _admitted(self, threads: Sequence[str], first: str = "") -> Iterator[Connection[DictRow]]:
        owned = self._scopes.required(threads)
        with self._connection() as db, db.transaction():
            if first:
                db.execute(first)
            for scope, grant in owned:
                grant._admit_after_read_barriers(db, scope)
            yield db
            _require_connected(db)

    @contextmanager
    def _connection(self) -> Iterator[Connection[DictRow]]:
        if isinstance(self.conn, Connection):
            with self.lock:
                if self.pipe:
                    self.pipe.sync()
                yield self.conn
        else:
            # Do not take `self.lock` for a pool. If it were held, a wait for the fence of one
            # LangGraph thread would block all other threads.
            with self.conn.connection() as db:
                yield db


class AsyncFencedSaver(AsyncPostgresSaver):
    """The async form of `FencedSaver`, for `ainvoke` and `astream`."""

    put_writes = shared.keeps_context(AsyncPostgresSaver.put_writes)

    def __init__(
        self,
        conn: AsyncConn,
        pipe: AsyncPipeline | None = None,
        serde: SerializerProtocol | None = None,
        *,
        scope: str = _SCOPE,
        grant_for: GrantFor | None = None,
    ) -> None:
        shared.require_autocommit(conn)
        super().__init__(conn, pipe, serde)
        self._scopes = ThreadScopes(scope, grant_for)

    @classmethod
    @asynccontextmanager
    async def from_conn_string(
        cls,
        conn_string: str,
        *,
        pipeline: bool = False,
        serde: SerializerProtocol | None = None,
        scope: str = _SCOPE,
        grant_for: GrantFor | None = None,
    ) -> AsyncIterator[AsyncFencedSaver]:
        """Returns an async context manager for a saver that has a connection of its own."""
        async with AsyncPostgresSaver.from_conn_string(conn_string, pipeline=pipeline) as plain:
            yield cls(plain.conn, plain.pipe, serde, scope=scope, grant_for=grant_for)

    def scope_of(self, thread_id: object) -> str:
        """Returns the scope that a worker must hold while it runs this LangGraph thread."""
        return self._scopes.scope_of(thread_id)

    async def protect(self, guard_schema: str = "epoch_guard") -> None:
        """The async form of `FencedSaver.protect`."""
        async with self._admitted([]) as db:
            await db.execute(*self._scopes.protection(guard_schema))

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        await self._barrier(config)
        return await super().aget_tuple(config)

    async def alist(
        self, config: RunnableConfig | None, **criteria: Any
    ) -> AsyncIterator[CheckpointTuple]:
        await self._barrier(config)
        # Read all checkpoints first, because LangGraph's generator holds the saver's lock until it
        # is closed.
        for saved in [saved async for saved in super().alist(config, **criteria)]:
            yield saved

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        async with self._admitted([_thread(config)]) as db:
            return await self._plain(db).aput(config, checkpoint, metadata, new_versions)

    async def aput_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        async with self._admitted([_thread(config)]) as db:
            await self._plain(db).aput_writes(config, writes, task_id, task_path)

    async def adelete_thread(self, thread_id: str) -> None:
        async with self._admitted([thread_id]) as db:
            await self._plain(db).adelete_thread(thread_id)

    async def aprune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """The async form of `FencedSaver.prune`."""
        threads = shared.ids("thread_ids", thread_ids)
        for tries in itertools.count(1):
            try:
                async with self._admitted(threads, shared.FOR_PRUNE) as db:
                    return await self._plain(db).aprune(threads, strategy=strategy)
            except SerializationFailure:
                if tries == shared.PRUNE_TRIES:
                    raise

    async def adelete_for_runs(self, run_ids: Sequence[str]) -> None:
        """The async form of `FencedSaver.delete_for_runs`."""
        runs = shared.ids("run_ids", run_ids)
        async with self._admitted([]) as db, db.cursor(row_factory=dict_row) as cursor:
            await cursor.execute(shared.THREADS_OF_RUNS, [runs])
            threads = [row["thread_id"] async for row in cursor]
        values = {"threads": threads, "runs": runs}
        async with self._admitted(threads) as db, db.cursor(row_factory=dict_row) as cursor:
            await cursor.execute(shared.NEEDS_RUNS, values)
            if row := await cursor.fetchone():
                raise shared.runs_are_needed(row["thread_id"])
            for statement in shared.DELETE_RUNS:
                await cursor.execute(statement, values)

    async def acopy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """The async form of `FencedSaver.copy_thread`."""
        values = {"source": str(source_thread_id), "target": str(target_thread_id)}
        async with self._admitted([target_thread_id]) as db:
            if await (await db.execute(shared.HAS_CHECKPOINTS, values)).fetchone():
                raise shared.target_is_taken(target_thread_id)
            await db.execute(shared.COPY_THREAD, values)

    def _plain(self, db: AsyncConnection[DictRow]) -> AsyncPostgresSaver:
        return AsyncPostgresSaver(db, serde=self.serde)

    async def _barrier(self, config: RunnableConfig | None) -> None:
        if config and (grant := self._scopes.grant_of(_thread(config))):
            async with self._connection() as db:
                await grant._advance_for_read(db)

    @asynccontextmanager
    async def _admitted(
        self, threads: Sequence[str], first: str = ""
    ) -> AsyncIterator[AsyncConnection[DictRow]]:
        owned = self._scopes.required(threads)
        async with self._connection() as db, db.transaction():
            if first:
                await db.execute(first)
            for scope, grant in owned:
                await grant._admit_after_read_barriers(db, scope)
            yield db
            _require_connected(db)

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[AsyncConnection[DictRow]]:
        if isinstance(self.conn, AsyncConnection):
            async with self.lock:
                if self.pipe:
                    await self.pipe.sync()
                yield self.conn
        else:
            async with self.conn.connection() as db:
                yield db


def _require_connected(db: Connection[DictRow] | AsyncConnection[DictRow]) -> None:
    """Raises if the connection is closed, because psycopg's transaction block may not raise.

    That block raises nothing if another user of the connection has already received the
    connection's error.
    """
    if db.closed:
        raise OperationalError("the connection is closed, and nothing was stored; connect again")


def _thread(config: RunnableConfig) -> str:
    return str(config["configurable"]["thread_id"])
