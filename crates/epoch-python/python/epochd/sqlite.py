"""Sets up the guard in a SQLite database. The tables are those of the Rust guard.

The guard runs in the writer's process: it stops mistakes, not malice. Anyone who can write the
file can change everything in it.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, overload

from ._drivers import AsyncConnection, Connection, Driver, driver_for
from ._errors import UsageError
from ._guard_sqlite import SQL, lock
from ._settings import text

__all__ = ["install", "protect"]

#: The guard's tables are STRICT.
_SQLITE_VERSION_MIN = (3, 37)


@overload
def install(connection: Connection) -> None: ...
@overload
def install(connection: AsyncConnection) -> Coroutine[Any, Any, None]: ...
def install(connection: object) -> Any:
    """Creates the guard's tables (named `epoch_...`) and commits. A second call changes nothing."""
    driver = _sqlite(connection)
    return driver.call(_install(driver))


@overload
def protect(connection: Connection, table: str) -> None: ...
@overload
def protect(connection: AsyncConnection, table: str) -> Coroutine[Any, Any, None]: ...
def protect(connection: object, table: str) -> Any:
    """Makes `table` refuse every change outside of `Grant.transaction`, and commits.

    It does not tell scopes apart: a write admitted for one scope may change any protected table.
    """
    driver = _sqlite(connection)
    return driver.call(_protect(driver, text("table", table)))


def _sqlite(connection: object) -> Driver:
    driver = driver_for(connection)
    if not driver.is_sqlite:
        raise UsageError("this is not a SQLite connection; use `epochctl guard install`")
    return driver


async def _require_no_transaction(driver: Driver) -> None:
    if not await driver.can_begin():
        raise UsageError("the connection is in a transaction; commit or roll it back first")


async def _install(driver: Driver) -> None:
    # Here, since an interpreter may be built without it.
    import sqlite3

    if sqlite3.sqlite_version_info < _SQLITE_VERSION_MIN:
        raise UsageError(f"the guard needs SQLite 3.37 or later, not {sqlite3.sqlite_version}")
    await _require_no_transaction(driver)
    async with driver.transaction():
        # The write lock first, so that two installers do not both find the tables missing.
        if await driver.sqlite_is_in_transaction():
            await driver.run("COMMIT")
        await driver.run("BEGIN IMMEDIATE")
        if not await driver.row(SQL["IS_INSTALLED"]):
            # Not executescript(), which would commit first.
            statement = ""
            for line in SQL["TABLES"].splitlines(keepends=True):
                statement += line
                if sqlite3.complete_statement(statement):
                    await driver.run(statement)
                    statement = ""
        await lock(driver)


async def _protect(driver: Driver, table: str) -> None:
    await _require_no_transaction(driver)
    async with driver.transaction():
        await lock(driver)
        found = await driver.row(SQL["FIND_TABLE"], {"name": table})
        if found is None:
            raise UsageError(f"there is no ordinary table {table!r} to protect; create it first")
        for change in ("INSERT", "UPDATE", "DELETE"):
            trigger = _quoted(f"epoch_protect_{change.lower()}_{found[1]}")
            sql = SQL["PROTECT"].format(trigger=trigger, change=change, table=_quoted(found[0]))
            await driver.run(sql)


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
