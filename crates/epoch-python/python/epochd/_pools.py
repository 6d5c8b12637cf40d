"""Borrows a barrier's connection from an engine or a pool.

Workers often take a connection first, and then wait for the scope. They can hold all of a pool's
connections, and return none before the holder is done. So the holder's barrier must not depend on
the pool: if the pool lends nothing, the barrier runs on a spare connection outside it.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import (
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from typing import Any, Callable

from ._calls import log
from ._errors import NotReady, Unavailable
from ._kinds import kinds_of
from ._per_process import PerProcess
from ._private_parts import require_parts
from ._reply import Reply

#: How long a barrier waits for the pool before it opens a spare connection.
_SPARE_AFTER_SECONDS = 0.1
#: asyncpg does not reveal a pool's settings, so it gets no spare connection. Its pools also wait
#: forever, so the barrier gives up after this time, which is the default of the other pools.
_ASYNCPG_WAIT_SECONDS = 30.0
_NO_SPARE = "the barrier waits for its pool, because a spare connection failed: %s"

_ENGINES = {("sqlalchemy", "Engine"), ("sqlalchemy", "AsyncEngine")}
_ASYNCPG = ("asyncpg", "Pool")
_BLOCKING = {("sqlalchemy", "Engine"), ("psycopg_pool", "ConnectionPool")}
_ASYNC = {("sqlalchemy", "AsyncEngine"), ("psycopg_pool", "AsyncConnectionPool"), _ASYNCPG}

#: Maps the id of each pool whose spare connection is in use to that use. A pool has at most one
#: spare, so that a burst of grants cannot exhaust the server's connections.
_spares: PerProcess[dict[int, object]] = PerProcess(dict)


def is_blocking_pool(target: object) -> bool:
    return bool(kinds_of(target) & _BLOCKING)


def is_async_pool(target: object) -> bool:
    return bool(kinds_of(target) & _ASYNC)


def call_with_connection(pool: Any, call: Callable[[Any], object]) -> None:
    """Runs a call to the guard on a connection of a blocking engine or pool, or on a spare one."""
    try:
        with _borrowed(pool) as connection:
            call(connection)
    except NotReady:
        if not _spare_lacks_setup(pool):
            raise
        with _loan(pool) as connection:
            call(connection)


async def call_with_connection_async(pool: Any, call: Callable[[Any], Awaitable[object]]) -> None:
    """The async form of `call_with_connection`."""
    try:
        async with _borrowed_async(pool) as connection:
            await call(connection)
    except NotReady:
        if not _spare_lacks_setup(pool):
            raise
        async with _loan(pool) as connection:
            await call(connection)


def _spare_lacks_setup(pool: Any) -> bool:
    """psycopg hides a pool's `configure` callback, which may set the role that the guard allows."""
    return any(library == "psycopg_pool" for library, _ in kinds_of(pool))


@contextmanager
def _borrowed(pool: Any) -> Iterator[Any]:
    """Yields a connection of a blocking engine or pool, or else a spare one."""
    with ExitStack() as stack:
        if _lends_directly(pool):
            yield stack.enter_context(_loan(pool))
            return
        request = _Request(pool)
        stack.callback(request.close)
        spare = None
        while spare is None and not request.answered.wait(_SPARE_AFTER_SECONDS):
            if _claim_spare(pool, stack):
                try:
                    spare = stack.enter_context(_spare(pool))
                except Exception as error:
                    log.warning(_NO_SPARE, error)
                    break
        yield request.connection() if spare is None else spare


@asynccontextmanager
async def _borrowed_async(pool: Any) -> AsyncIterator[Any]:
    """The async form of `_borrowed`."""
    async with AsyncExitStack() as stack:
        if _ASYNCPG in kinds_of(pool):
            yield await _borrow_from_asyncpg(pool, stack)
            return
        if _lends_directly(pool):
            yield await stack.enter_async_context(_loan(pool))
            return
        loan = await stack.enter_async_context(AsyncExitStack())
        request = asyncio.ensure_future(loan.enter_async_context(_loan(pool)))
        stack.push_async_callback(_withdraw, request)
        spare = None
        while spare is None:
            await asyncio.wait([request], timeout=_SPARE_AFTER_SECONDS)
            if request.done():
                break
            if _claim_spare(pool, stack):
                try:
                    spare = await stack.enter_async_context(_spare_async(pool))
                except Exception as error:
                    log.warning(_NO_SPARE, error)
                    break
        yield await request if spare is None else spare


class _Request:
    """Waits for a pool's connection in a thread, since SQLAlchemy has no time-out for one wait."""

    def __init__(self, pool: Any) -> None:
        self.answered = Reply()
        self._loan = ExitStack()
        try:
            # The pool's event listeners may read the caller's context variables.
            run = contextvars.copy_context().run
            threading.Thread(target=run, args=(self._borrow, pool), daemon=True).start()
        except RuntimeError:
            # An exit handler cannot start a thread.
            self._borrow(pool)

    def connection(self) -> Any:
        self.answered.result()
        return self._connection

    def close(self) -> None:
        """Gives the connection back, now or as soon as the pool lends it."""
        self.answered.then(self._loan.close)

    def _borrow(self, pool: Any) -> None:
        try:
            self._connection = self._loan.enter_context(_loan(pool))
        except BaseException as error:
            self.answered.settle(error)
        else:
            self.answered.settle()


def _is_engine(pool: Any) -> bool:
    return bool(kinds_of(pool) & _ENGINES)


def _loan(pool: Any) -> Any:
    return pool.connect() if _is_engine(pool) else pool.connection()


def _lends_directly(pool: Any) -> bool:
    """Whether an engine has room, so that the caller's own thread or task can borrow from it."""
    if not _is_engine(pool):
        return False
    # Only a QueuePool has a limit.
    if ("sqlalchemy", "QueuePool") not in kinds_of(pool.pool):
        return True
    # Other threads can fill a pool right after this check. SQLite takes that risk, because its
    # connections may be bound to the thread that opened them.
    lent = pool.pool.checkedout()
    return bool(lent == 0 or (pool.dialect.name == "sqlite" and lent < pool.pool.size()))


def _claim_spare(pool: Any, stack: ExitStack | AsyncExitStack) -> bool:
    """Reserves the pool's spare connection until `stack` closes. Returns False if it is in use."""
    # The engines of `execution_options` share one pool.
    key = id(pool.pool if _is_engine(pool) else pool)
    spares = _spares.own()
    if spares.setdefault(key, stack) is not stack:
        return False
    stack.callback(spares.pop, key, None)
    return True


@contextmanager
def _spare(pool: Any) -> Iterator[Any]:
    if _is_engine(pool):
        with _spare_of_engine(pool) as connection:
            yield connection
        return
    require_parts("psycopg_pool.ConnectionPool", pool)
    conninfo, options = _setting(pool.conninfo), _setting(pool.kwargs)
    with closing(pool.connection_class.connect(conninfo or "", **(options or {}))) as connection:
        yield connection


@asynccontextmanager
async def _spare_async(pool: Any) -> AsyncIterator[Any]:
    if _is_engine(pool):
        from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession

        # A session without an engine only lends its way to run SQLAlchemy's blocking calls.
        run_sync, stack = AsyncSession().run_sync, ExitStack()
        blocking = await run_sync(lambda _: stack.enter_context(_spare_of_engine(pool.sync_engine)))
        try:
            yield AsyncConnection(pool, blocking)
        finally:
            await run_sync(lambda _: stack.close())
        return
    require_parts("psycopg_pool.ConnectionPool", pool)
    conninfo, options = await _setting_async(pool.conninfo), await _setting_async(pool.kwargs)
    connection = await pool.connection_class.connect(conninfo or "", **(options or {}))
    try:
        yield connection
    finally:
        await connection.close()


@contextmanager
def _spare_of_engine(engine: Any) -> Iterator[Any]:
    """Connects through an empty copy of the engine's pool, which has its settings and listeners."""
    from sqlalchemy import Connection

    copy = engine.pool.recreate()
    try:
        with Connection(engine, copy.connect()) as connection:
            yield connection
    finally:
        copy.dispose()


def _setting(value: Any) -> Any:
    """Resolves a psycopg pool's `conninfo` or `kwargs`, which may be functions."""
    return value() if callable(value) else value


async def _setting_async(value: Any) -> Any:
    found = _setting(value)
    return await found if inspect.isawaitable(found) else found


async def _withdraw(request: asyncio.Future[Any]) -> None:
    # Repeat the cancellation, because `wait_for` can swallow one before Python 3.12.
    while request.cancel():
        await asyncio.wait([request], timeout=_SPARE_AFTER_SECONDS)
    with suppress(asyncio.CancelledError):
        request.exception()


async def _borrow_from_asyncpg(pool: Any, stack: AsyncExitStack) -> Any:
    try:
        return await stack.enter_async_context(pool.acquire(timeout=_ASYNCPG_WAIT_SECONDS))
    except asyncio.TimeoutError:
        raise Unavailable(
            f"the barrier's pool has lent no connection for {_ASYNCPG_WAIT_SECONDS:g} s; tasks "
            "that wait for a scope may hold them all, so take a connection inside the grant's "
            "block, or give the one that you hold: barriers=[connection]"
        ) from None
