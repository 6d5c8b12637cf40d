"""Raises the fence in each target of `client.grant(scope, barriers=[...])`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Sequence
from typing import Any

from ._drivers import Driver, driver_for
from ._errors import UsageError
from ._gateway.http import Gateway
from ._gateway.tools import is_tool_client, raise_tool_barrier
from ._grant import Grant
from ._guard_postgres import PostgresGuard
from ._guard_sqlite import SqliteGuard
from ._kinds import kinds_of
from ._objects.store import ObjectStore
from ._pools import (
    call_with_connection,
    call_with_connection_async,
    is_async_pool,
    is_blocking_pool,
)


def raise_barriers(grant: Grant, targets: Sequence[object]) -> None:
    """Returns when the barrier is committed in each connection, engine, pool, gateway or store."""
    for target in targets:
        if isinstance(target, Gateway):
            target._raise_barrier(grant._lease)
        elif isinstance(target, ObjectStore):
            grant.advance(target)
        elif is_blocking_pool(target):
            call_with_connection(target, grant.advance)
        elif is_tool_client(target) or is_async_pool(target) or driver_for(target).is_async:
            raise UsageError(
                f"the barrier's {type(target).__name__} is async; use `async with` for the grant"
            )
        else:
            blocking: Any = target
            grant.advance(blocking)


async def raise_barriers_async(grant: Grant, targets: Sequence[Any]) -> None:
    """The async form of `raise_barriers`.

    A blocking connection is used in the event loop's thread, because it may be bound to that
    thread.
    """
    for target in targets:
        if is_tool_client(target):
            await raise_tool_barrier(target, grant._lease)
        elif isinstance(target, ObjectStore):
            await grant.objects(target).aadvance()
        elif is_async_pool(target):
            await call_with_connection_async(target, grant.advance)
        elif isinstance(target, Gateway) or is_blocking_pool(target):
            await asyncio.to_thread(raise_barriers, grant, [target])
        elif inspect.isawaitable(raised := grant.advance(target)):
            await raised


def end_reads(targets: Sequence[object]) -> None:
    """Makes each SQLAlchemy session that has only read give its connection back, before a wait.

    The barrier would end that transaction anyway, but only in the holder. A new waiter could then
    take the holder's connection, and leave none in the pool for the holder's work.
    """
    for driver in _sessions(targets):
        if not driver.is_async:
            driver.call(_end_read(driver))


async def end_reads_async(targets: Sequence[object]) -> None:
    """The async form of `end_reads`."""
    for driver in _sessions(targets):
        await _end_read(driver)


def _sessions(targets: Sequence[object]) -> list[Driver]:
    names = ("Session", "AsyncSession", "scoped_session", "async_scoped_session")
    kinds = {("sqlalchemy", name) for name in names}
    return [driver_for(target) for target in targets if kinds_of(target) & kinds]


async def _end_read(driver: Driver) -> None:
    if not await driver.in_transaction() or driver.is_joined() or not await driver.is_implicit():
        return
    if not await (SqliteGuard if driver.is_sqlite else PostgresGuard).has_written(driver):
        async with driver.take_over():
            pass
