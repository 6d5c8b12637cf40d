"""Tests barriers on a pool whose connections all belong to workers that wait for the scope."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from typing import Any

import asyncpg
import pytest
import sqlalchemy
from databases import done, entered
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from support import PATIENCE, holder_of, in_event_loop, until, waiting_for

import epochd

SIZE = 2
WORKERS = 5
#: The pools' own time-out, after which a starved holder fails.
TIMEOUT = 10


async def pool_of(kind: str, url: str, stack: AsyncExitStack) -> tuple[Any, Any]:
    """Returns a pool of `SIZE` connections, and its method that lends one."""
    pool: Any
    if "Engine" in kind:
        create: Any = create_async_engine if "Async" in kind else sqlalchemy.create_engine
        url = url.replace(
            "postgresql:", f"postgresql+{'asyncpg' if 'Async' in kind else 'psycopg'}:"
        )
        pool = create(url, pool_size=SIZE, max_overflow=0, pool_timeout=TIMEOUT)
        stack.push_async_callback(lambda: done(pool.dispose()))
        return pool, pool.connect
    make: Any = AsyncConnectionPool if "Async" in kind else ConnectionPool
    pool = make(url, min_size=SIZE, timeout=TIMEOUT, open=False)
    await stack.enter_async_context(entered(pool))
    return pool, pool.connection


@pytest.mark.parametrize("kind", ["Engine", "AsyncEngine", "ConnectionPool", "AsyncConnectionPool"])
@in_event_loop
async def test_a_barrier_passes_while_waiters_have_the_whole_pool(
    client: epochd.Client, admin: Any, database_url: str, scope: str, kind: str
) -> None:
    def is_raised(g: epochd.Grant) -> bool:
        fence = admin.execute("SELECT epoch FROM epoch_guard.fences WHERE scope = %s", [scope])
        return bool(fence.fetchall() == [(g.epoch,)])

    def work() -> None:
        with lend() as db, client.grant(scope, wait=PATIENCE, barriers=[pool]) as g:
            assert is_raised(g)
            with g.transaction(db):
                pass

    async def work_async() -> None:
        async with lend() as db, client.grant(scope, wait=PATIENCE, barriers=[pool]) as g:
            assert is_raised(g)
            async with g.transaction(db):
                pass

    async with AsyncExitStack() as stack:
        pool, lend = await pool_of(kind, database_url, stack)
        threads = stack.enter_context(ThreadPoolExecutor(WORKERS))
        async with client.grant(scope):
            workers = [
                asyncio.create_task(work_async())
                if "Async" in kind
                else asyncio.wrap_future(threads.submit(work))
                for _ in range(WORKERS)
            ]
            await asyncio.to_thread(until, lambda: waiting_for(scope) == SIZE)
        await asyncio.gather(*workers)
        # The barriers have kept none of the pool's connections.
        for _ in range(SIZE):
            await stack.enter_async_context(entered(lend()))


@pytest.mark.parametrize("make", [ConnectionPool, AsyncConnectionPool])
@in_event_loop
async def test_a_barrier_waits_for_the_pool_if_the_guard_refuses_its_spare_connection(
    client: epochd.Client, admin: Any, database_url: str, scope: str, make: Any
) -> None:
    # This role may use the guard only after SET ROLE.
    role = f"login_{make.__name__.lower()}"
    admin.execute(f"CREATE ROLE {role} LOGIN NOINHERIT IN ROLE app")
    pool = make(
        database_url,
        kwargs={"user": role, "autocommit": True},
        configure=lambda db: db.execute("SET ROLE app"),
        min_size=1,
        timeout=TIMEOUT,
        open=False,
    )

    async def take() -> int:
        async with client.grant(scope, barriers=[pool]) as g:
            return g.epoch

    async with entered(pool):
        async with entered(pool.connection()):
            taking = asyncio.create_task(take())
            # The third request is the barrier's, after its spare was refused.
            await asyncio.to_thread(until, lambda: pool.get_stats()["requests_num"] == 3)
        epoch = await taking
    fence = admin.execute("SELECT epoch FROM epoch_guard.fences WHERE scope = %s", [scope])
    assert fence.fetchall() == [(epoch,)]


@pytest.mark.parametrize("kind", ["Engine", "AsyncEngine"])
@in_event_loop
async def test_a_session_in_barriers_gives_its_connection_back_before_the_wait(
    client: epochd.Client, database_url: str, scope: str, kind: str
) -> None:
    def work() -> None:
        with Session(engine) as session:
            session.execute(sqlalchemy.text("SELECT 1"))
            with client.grant(scope, wait=PATIENCE, barriers=[session]) as g:
                g.admit(session)
                session.commit()

    async def work_async() -> None:
        async with AsyncSession(engine) as session:
            await session.execute(sqlalchemy.text("SELECT 1"))
            async with client.grant(scope, wait=PATIENCE, barriers=[session]) as g:
                await g.admit(session)
                await session.commit()

    async with AsyncExitStack() as stack:
        engine, _ = await pool_of(kind, database_url, stack)
        threads = stack.enter_context(ThreadPoolExecutor(WORKERS))
        async with client.grant(scope):
            workers = [
                asyncio.create_task(work_async())
                if "Async" in kind
                else asyncio.wrap_future(threads.submit(work))
                for _ in range(WORKERS)
            ]
            await asyncio.to_thread(until, lambda: waiting_for(scope) == WORKERS)
            assert engine.pool.checkedout() == 0
        await asyncio.gather(*workers)


@in_event_loop
async def test_a_full_asyncpg_pool_fails_the_barrier_and_frees_the_scope(
    client: epochd.Client, database_url: str, scope: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("epochd._pools._ASYNCPG_WAIT_SECONDS", 0.1)
    pool = asyncpg.create_pool(database_url, min_size=1, max_size=1)
    async with pool, pool.acquire() as db:
        with pytest.raises(epochd.Unavailable, match=r"barriers=\[connection\]"):
            async with client.grant(scope, barriers=[pool]):
                pytest.fail("the block was entered")
        assert holder_of(scope) is None
        async with client.grant(scope, barriers=[db]):
            pass
