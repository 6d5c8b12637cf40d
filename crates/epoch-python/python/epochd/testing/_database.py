"""The PostgreSQL guard in a test database.

A comment on the guard's schema names the test cluster that pinned it. A guard is pinned again or
emptied only if its pin matches that comment, which protects real databases. The npm package writes
the same comment.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Callable

from .. import _native
from .._errors import Error, UsageError, translated
from .._settings import text

#: Runs one statement, and returns its first value.
Query = Callable[[str], Any]

_MARK = "epochd test cluster "
#: The guard's tables that a test's writes fill, and that are emptied between tests.
_TABLES = ("call", "intent", "proof", "refusal", "fence")


class GuardedDatabase:
    def __init__(self, url: str, schema: str, pin: str) -> None:
        # Remove the driver's name from a SQLAlchemy URL, as in postgresql+psycopg://.
        self.url = re.sub(r"^(postgres\w*)\+\w+:", r"\1:", text("url", url).strip("\ufeff \t\r\n"))
        if not self.url.startswith(("postgresql://", "postgres://")):
            raise UsageError(
                "the database's URL must begin with postgresql://; for SQLite, call "
                "epochd.sqlite.install(connection)"
            )
        with translated():
            self._schema = _native.quoted_schema(text("schema", schema))
        self._pin = pin

    @contextmanager
    def claimed(self, pid: int, folder: str, replace_pin: str | None) -> Iterator[bool]:
        """Reserves the database while the block installs the guard. Yields whether it has a pin.

        Raises if the guard belongs to a real cluster, or to another running test cluster.
        """
        with _connect(self.url) as query:
            query("SELECT pg_advisory_lock(hashtext('epochd.testing'))")
            pin = self._current_pin(query)
            if pin not in (None, self._pin, replace_pin):
                self._require_abandoned(query, pin)
            try:
                yield pin is not None
            finally:
                # Write the schema's comment even if the installation failed after it had set the
                # pin.
                if self._current_pin(query) == self._pin:
                    mark = _MARK + json.dumps({"pin": self._pin, "pid": pid, "folder": folder})
                    query(f"COMMENT ON SCHEMA {self._schema} IS {_literal(mark)}")
            if pin != self._pin:
                self._empty(query)

    def reset(self) -> bool:
        """Empties the guard's tables. Returns False if the server, database or guard is gone."""
        has_connected = False
        try:
            with _connect(self.url) as query:
                has_connected = True
                is_ours: bool = self._current_pin(query) == self._pin
                if is_ours:
                    self._empty(query)
                return is_ours
        except Exception:
            if has_connected:
                raise
            return False

    def _current_pin(self, query: Query) -> Any:
        if query(f"SELECT to_regproc({_literal(f'{self._schema}.status')}) IS NULL"):
            return None
        return query(f"SELECT {self._schema}.status() ->> 'pin'")

    def _require_abandoned(self, query: Query, pin: str) -> None:
        name = query("SELECT current_database()")
        schema = f"to_regnamespace({_literal(self._schema)})"
        comment = query(f"SELECT obj_description({schema}, 'pg_namespace')") or ""
        mark = json.loads(comment[len(_MARK) :]) if comment.startswith(_MARK) else {}
        if mark.get("pin") != pin:
            raise UsageError(
                f"the database {name!r} may be a real one: its guard trusts a cluster that no test "
                "has started. Nothing was changed; check the URL. If it is a test database, drop "
                f"it, or give replace_pin={pin!r}"
            )
        if os.path.isdir(mark["folder"]) and _is_running(mark["pid"]):
            raise UsageError(
                f"the database {name!r} is in use by another test cluster (process {mark['pid']}); "
                "give each parallel worker a database of its own, as by pytest-xdist's worker_id"
            )

    def _empty(self, query: Query) -> None:
        query("SET lock_timeout = '10s'")
        for table in _TABLES:
            try:
                query(f"DELETE FROM {self._schema}.{table}")
            except Exception as error:
                raise Error(
                    f"the guard's tables were not emptied: {error}; end each test's transactions"
                ) from error


def _literal(value: str) -> str:
    return "E'" + value.replace("\\", "\\\\").replace("'", "''") + "'"


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)
    return True


@contextmanager
def _connect(url: str) -> Iterator[Query]:
    """Opens a connection in autocommit mode, with whichever driver is installed."""
    name = next(filter(find_spec, ("psycopg", "psycopg2", "asyncpg")), None)
    if name is None:
        raise UsageError("no PostgreSQL driver is installed; install psycopg, psycopg2 or asyncpg")
    driver = import_module(name)
    if name == "asyncpg":
        yield from _connect_asyncpg(driver, url)
        return
    with closing(driver.connect(url)) as connection:
        connection.autocommit = True

        def query(sql: str) -> Any:
            with connection.cursor() as cursor:
                cursor.execute(sql)
                return cursor.fetchone()[0] if cursor.description else None

        yield query


def _connect_asyncpg(asyncpg: Any, url: str) -> Iterator[Query]:
    # The event loop runs in a separate thread, because the caller's thread may already run one.
    with closing(asyncio.new_event_loop()) as loop, ThreadPoolExecutor(1) as thread:

        def run(call: Any) -> Any:
            return thread.submit(loop.run_until_complete, call).result()

        connection = run(asyncpg.connect(url))
        try:
            yield lambda sql: run(connection.fetchval(sql))
        finally:
            run(connection.close())
