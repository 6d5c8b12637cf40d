"""Keeps other threads and tasks off a psycopg 3 connection for the length of a pipeline.

psycopg lets them share a connection, and takes the connection's `lock` for one command at a time.
A command between two of a pipeline's would join its transaction, run with its autocommit, or break
the connection.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any

from .base import Driver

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


@asynccontextmanager
async def exclusive(driver: Driver, connection: Any) -> AsyncIterator[None]:
    lock = connection.lock
    async with driver.entered(lock):
        stand_in = _HeldLock(lock)
        token = _held.set(stand_in)
        try:
            connection.lock = stand_in
            yield
        finally:
            connection.lock = lock
            _held.reset(token)
