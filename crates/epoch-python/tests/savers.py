"""Sets up LangGraph's tables, and gives all kinds of checkpointer one interface for the tests."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import os
import runpy
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from typing import Any
from unittest import mock

import psycopg
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import empty_checkpoint
from psycopg.conninfo import make_conninfo
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from support import EXAMPLES, IS_LONG, PATIENCE

import epochd
from epochd.langgraph import AsyncFencedSaver, FencedSaver

KINDS = ["sync", "sync-pool", "async", "async-pool"]
KINDS += ["sync-pipeline", "async-pipeline"] if IS_LONG else []
TABLES = ["checkpoints", "checkpoint_blobs", "checkpoint_writes"]


@functools.cache
def tables(schema: str) -> str:
    """Sets up a schema as the manual does, and returns the writer's URL for it."""
    admin_url, path = os.environ["EPOCHD_TEST_ADMIN_URL"], f"-csearch_path={schema}"
    owner_url = make_conninfo(admin_url, options=f"{path} -crole=guard_owner")
    with psycopg.connect(owner_url, autocommit=True) as owner:
        owner.execute(f"CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO app")
        with mock.patch.dict(os.environ, OWNER_URL=owner_url):
            runpy.run_path(str(EXAMPLES / "langgraph_setup.py"))
        if schema == "unprotected":
            for table in TABLES:
                owner.execute("SELECT epoch_guard.unprotect(%s)", [table])
    return make_conninfo(os.environ["DATABASE_URL"], options=path)


def rows(url: str, thread_id: str) -> list[list[str]]:
    """Returns all stored rows of a LangGraph thread, table by table."""
    with psycopg.connect(url) as db:
        query = "SELECT (to_jsonb(t) - 'thread_id')::text FROM {} t WHERE thread_id = %s ORDER BY 1"
        return [[row for (row,) in db.execute(query.format(t), [thread_id])] for t in TABLES]


def tips(url: str, thread_id: str) -> list[str]:
    """Returns the checkpoints without a child. A thread whose history has forked has several."""
    with psycopg.connect(url) as db:
        query = """SELECT checkpoint_id FROM checkpoints WHERE thread_id = %(id)s
            EXCEPT SELECT parent_checkpoint_id FROM checkpoints WHERE thread_id = %(id)s"""
        return [tip for (tip,) in db.execute(query, {"id": thread_id})]


def config_of(thread_id: str) -> RunnableConfig:
    return {"configurable": {"thread_id": thread_id, "checkpoint_ns": ""}}


@asynccontextmanager
async def opened(kind: str, url: str, **options: Any) -> AsyncIterator[Any]:
    pipeline = "pipeline" in kind
    async with AsyncExitStack() as stack:
        if kind == "sync-pool":
            pool: Any = stack.enter_context(ConnectionPool(url, min_size=1, max_size=2, open=False))
            yield FencedSaver(pool, **options)
        elif kind == "async-pool":
            pool = AsyncConnectionPool(url, min_size=1, max_size=2, open=False)
            yield AsyncFencedSaver(await stack.enter_async_context(pool), **options)
        elif kind.startswith("sync"):
            yield stack.enter_context(
                FencedSaver.from_conn_string(url, pipeline=pipeline, **options)
            )
        else:
            yield await stack.enter_async_context(
                AsyncFencedSaver.from_conn_string(url, pipeline=pipeline, **options)
            )


class SaverWorker:
    """A saver, an event loop for it, and the context in which its grants are held."""

    def __init__(self, stack: ExitStack, kind: str, url: str, **options: Any) -> None:
        self._stack, self._is_async = stack, kind.startswith("async") and "blocking" not in kind
        self._context = contextvars.Context()
        self._loop = asyncio.new_event_loop()
        thread = threading.Thread(target=self._loop.run_forever)
        thread.start()
        stack.callback(self._loop.close)
        stack.callback(thread.join)
        stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
        manager = opened(kind, url, **options)
        self.saver = self._await(manager.__aenter__())
        stack.callback(lambda: self._await(manager.__aexit__(None, None, None)))

    def holds(self, client: epochd.Client, thread_id: str) -> epochd.Grant:
        """Holds the thread's scope until the end of the test, and ignores a loss of the grant."""
        hold = client.grant(f"threads/{thread_id}")
        self._stack.callback(hold.__exit__, Exception, Exception(), None)
        return self._context.run(hold.__enter__)

    def call(self, target: Any, method: str, *args: Any, **kwargs: Any) -> Any:
        """Calls a method, or its async twin, in this worker's context."""
        run = self._context.copy().run
        if self._is_async:
            return run(self._await, getattr(target, f"a{method}")(*args, **kwargs))
        return run(getattr(target, method), *args, **kwargs)

    def does(self, method: str, *args: Any, **kwargs: Any) -> Any:
        return self.call(self.saver, method, *args, **kwargs)

    def puts(self, parent: RunnableConfig, text: str, run_id: str = "") -> RunnableConfig:
        """Saves a checkpoint with a new blob, and returns its config."""
        checkpoint, versions = empty_checkpoint(), {"notes": text}
        checkpoint["channel_values"]["notes"] = [text]
        checkpoint["channel_versions"].update(versions)
        saved: RunnableConfig = self.does("put", parent, checkpoint, {"run_id": run_id}, versions)
        return saved

    def _await(self, coroutine: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(PATIENCE)


@contextmanager
def team(kind: str, url: str, size: int, **options: Any) -> Iterator[list[SaverWorker]]:
    with ExitStack() as stack:
        yield [SaverWorker(stack, kind, url, **options) for _ in range(size)]
