"""Raises the fence in each target of `client.grant(scope, barriers=[...])`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Sequence
from typing import Any

from ._drivers import driver_for, kinds_of
from ._errors import UsageError
from ._gateway.http import Gateway
from ._gateway.tools import is_tool_client, raise_tool_barrier
from ._grant import Grant
from ._objects.store import ObjectStore

#: Maps each engine or pool class to its method that borrows a connection for a `with` block.
_LENDERS = {
    ("sqlalchemy", "Engine"): "connect",
    ("psycopg_pool", "ConnectionPool"): "connection",
}
_ASYNC_LENDERS = {
    ("sqlalchemy", "AsyncEngine"): "connect",
    ("psycopg_pool", "AsyncConnectionPool"): "connection",
    ("asyncpg", "Pool"): "acquire",
}


def raise_barriers(grant: Grant, targets: Sequence[object]) -> None:
    """Returns when the barrier is committed in each connection, engine, pool, gateway or store."""
    for target in targets:
        if isinstance(target, Gateway):
            target._raise_barrier(grant._lease)
        elif isinstance(target, ObjectStore):
            grant.advance(target)
        elif lend := _lender(target, _LENDERS):
            with lend() as connection:
                grant.advance(connection)
        elif (
            is_tool_client(target) or _lender(target, _ASYNC_LENDERS) or driver_for(target).is_async
        ):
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
        elif lend := _lender(target, _ASYNC_LENDERS):
            async with lend() as connection:
                await grant.advance(connection)
        elif isinstance(target, Gateway) or _lender(target, _LENDERS):
            await asyncio.to_thread(raise_barriers, grant, [target])
        elif inspect.isawaitable(raised := grant.advance(target)):
            await raised


def _lender(target: object, methods: dict[tuple[str, str], str]) -> Any:
    found = kinds_of(target) & methods.keys()
    return getattr(target, methods[found.pop()]) if found else None
