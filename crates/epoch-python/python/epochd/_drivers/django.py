"""Django's connections, on PostgreSQL and SQLite.

Statements run on the underlying driver's connection, so that no certificate appears in Django's
query log.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from typing import Any, Callable

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from .._errors import UsageError
from .._private_parts import require_parts
from .base import Driver, HasFailed, IsOpen, Result, Row, Statement, Values, execute_on
from .raw import raw_driver_for


class Django(Driver):
    _is_rollback_requested = _has_committed = False

    def __init__(self, given: Any) -> None:
        # `django.db.connection` is a proxy for the calling thread's connection.
        self._connection: Any = (
            given if isinstance(given, BaseDatabaseWrapper) else connections[given.alias]
        )
        require_parts("django.DatabaseWrapper", self._connection)
        require_parts("django.Atomic", transaction.atomic())
        vendor = self._connection.vendor
        if vendor not in ("postgresql", "sqlite"):
            raise UsageError(f"there is no guard for {vendor}; use PostgreSQL or SQLite")
        self.is_sqlite = vendor == "sqlite"

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        self._connection.validate_no_broken_transaction()
        with self._connection.wrap_database_errors:
            return await self._raw().row(sql, values)

    async def run(self, sql: str, values: Values | None = None) -> int:
        self._connection.validate_no_broken_transaction()
        with self._connection.wrap_database_errors:
            return await self._raw().run(sql, values)

    async def execute(self, statement: Statement) -> Result:
        return execute_on(self._connection.cursor(), statement)

    async def interpolator(self) -> Any:
        return await self._raw().interpolator()

    async def in_transaction(self) -> bool:
        """Whether the application has begun a transaction.

        Like Django's `durable=True`, this ignores the atomic blocks that TestCase puts around a
        test.
        """
        if self._connection.in_atomic_block:
            return len(self._connection.atomic_blocks) > self._test_blocks()
        return await self._raw().in_transaction()

    async def sqlite_is_in_transaction(self) -> bool:
        return await self._raw().sqlite_is_in_transaction()

    async def is_implicit(self) -> bool:
        return self._is_manual()

    async def runs_without_begin(self) -> bool:
        return await self._raw().runs_without_begin()

    async def autocommits(self) -> bool:
        return bool(self._connection.get_autocommit())

    def transaction(self) -> AbstractAsyncContextManager[object]:
        if self._is_manual():
            # Without autocommit, atomic() makes only a savepoint.
            return self.take_over()
        return self.entered(self._atomic())

    @contextmanager
    def _atomic(self) -> Iterator[None]:
        """Runs a durable `atomic` block, and records the application's `set_rollback` calls.

        Reading Django's rollback flag would not be enough. A failed `save()` also sets that flag,
        without calling `set_rollback`, and must count as an error.
        """
        set_rollback = self._connection.set_rollback
        self._has_committed = False
        with transaction.atomic(self._connection.alias, durable=True):
            own_savepoints = self._savepoints()
            # This hook runs before the application's hooks. A TestCase never commits, and may count
            # the hooks.
            if not self._test_blocks():
                self._connection.on_commit(self._record_commit)

            def follow(rollback: bool) -> None:
                set_rollback(rollback)
                # A rollback requested in an inner block with a savepoint affects only that block.
                self._is_rollback_requested = rollback and self._savepoints() == own_savepoints

            self._connection.set_rollback = follow
            try:
                yield
            finally:
                self._connection.set_rollback = set_rollback

    def is_rollback_requested(self) -> bool:
        return self._is_rollback_requested

    def has_committed(self) -> bool:
        return self._has_committed

    def _record_commit(self) -> None:
        self._has_committed = True

    async def savepoints(self) -> list[str]:
        return self._savepoints()

    def _savepoints(self) -> list[str]:
        return [name for name in self._connection.savepoint_ids if name is not None]

    def spare_test_transaction(self) -> bool:
        if self._test_blocks():
            # Bypass the wrapper of `_atomic`, which would record this as the application's request.
            type(self._connection).set_rollback(self._connection, True)
        return bool(self._test_blocks())

    async def watch(self) -> IsOpen | None:
        tests = self._test_blocks()
        if not tests:
            return await self._raw().watch()
        # A TestCase never commits, so the application's outermost atomic block counts as the
        # transaction.
        alive, savepoints = weakref.ref(self._connection), self._connection.savepoint_ids[:tests]

        def is_open() -> bool:
            connection = alive()
            return connection is not None and connection.savepoint_ids[:tests] == savepoints

        return is_open if await self.in_transaction() else None

    async def watch_failure(self, is_open: IsOpen) -> HasFailed | None:
        # Do not watch a test's transaction for aborts. The probe could not distinguish an unnoticed
        # abort from a refusal that the application has already seen.
        return None if self._test_blocks() else await self._raw().watch_failure(is_open)

    def is_marked_for_rollback(self) -> bool:
        return bool(self._connection.in_atomic_block and self._connection.get_rollback())

    async def notify_end(self, callback: Callable[[], None]) -> None:
        if not self._test_blocks():
            await self._raw().notify_end(callback)

    async def route(self) -> object:
        return await self._raw().route()

    def _owner(self) -> Any:
        return self._connection

    def _is_manual(self) -> bool:
        return not self._connection.in_atomic_block and not self._connection.get_autocommit()

    def _test_blocks(self) -> int:
        return sum(block._from_testcase for block in self._connection.atomic_blocks)

    def _raw(self) -> Driver:
        self._connection.validate_thread_sharing()
        self._connection.close_if_health_check_failed()
        self._connection.ensure_connection()
        return raw_driver_for(self._connection.connection)
