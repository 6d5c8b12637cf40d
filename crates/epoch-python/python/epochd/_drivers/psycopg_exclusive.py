"""Keeps other threads and tasks off a psycopg 3 connection for the length of a pipeline.

psycopg lets them share a connection, and takes the connection's `lock` for one command at a time.
A command between two of a pipeline's would join its transaction, run with its autocommit, or break
the connection.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, TypeVar

from .base import Driver

T = TypeVar("T")

#: The lock that this thread or task holds. A clean-up that runs in a task of its own inherits it.
_held: ContextVar[_HeldLock | None] = ContextVar("epochd_held_lock", default=None)


class _HeldLock:
    """Stands in for a connection's lock. Its holder passes, and others wait for the real one."""

    def __init__(self, lock: Any) -> None:
        self._lock = lock

    def __enter__(self) -> None:
        if _held.get() is not self:
            self._lock.__enter__()

    def __exit__(self, *error: object) -> None:
        if _held.get() is not self:
            self._lock.__exit__(*error)

    async def __aenter__(self) -> None:
        if _held.get() is not self:
            await self._lock.__aenter__()

    async def __aexit__(self, *error: object) -> None:
        if _held.get() is not self:
            await self._lock.__aexit__(*error)


async def exclusively(driver: Driver, connection: Any, steps: Callable[[], Awaitable[T]]) -> T:
    """Runs `steps` under the connection's lock.

    The lock is entered directly. Inside an adapter or a generator, Ctrl-C could leave it locked.
    """
    lock = connection.lock
    if driver.is_async:
        async with lock:
            return await _as_holder(connection, lock, steps)
    with lock:
        return await _as_holder(connection, lock, steps)


async def _as_holder(connection: Any, lock: Any, steps: Callable[[], Awaitable[T]]) -> T:
    stand_in = _HeldLock(lock)
    token = _held.set(stand_in)
    try:
        connection.lock = stand_in
        return await steps()
    finally:
        connection.lock = lock
        _held.reset(token)
