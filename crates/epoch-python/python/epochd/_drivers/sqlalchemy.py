"""SQLAlchemy 2: connections and sessions, blocking and async, on PostgreSQL and SQLite."""

from __future__ import annotations

import sys
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Callable

import sqlalchemy

from .._errors import ABORTED, UsageError
from .._private_parts import other_references, require_parts
from .base import Driver, HasFailed, IsOpen, Result, Row, Statement, Values, Veto
from .errors import TRANSACTION_FAILED, is_aborted
from .raw import raw_driver_for
from .sqlite3 import sqlite_autocommits

#: `_vetoes` holds the checks to run before each open transaction commits. `_listening` holds
#: the connections that already have event listeners.
_vetoes: weakref.WeakKeyDictionary[Any, set[Veto]] = weakref.WeakKeyDictionary()
_listening: weakref.WeakSet[Any] = weakref.WeakSet()
#: The PostgreSQL transactions that the application commits itself. At the commit, `_abort_of`
#: checks whether an error has aborted them.
_unchecked: weakref.WeakSet[Any] = weakref.WeakSet()
#: The callbacks to run when each open transaction ends.
_callbacks: weakref.WeakKeyDictionary[Any, set[Callable[[], None]]] = weakref.WeakKeyDictionary()


class SqlAlchemy(Driver):
    def __init__(self, given: Any) -> None:
        require_parts("sqlalchemy.NestedTransaction", sqlalchemy.NestedTransaction)
        # Calling a scoped session returns its current session.
        self._given = given() if callable(given) else given
        self.is_async = hasattr(self._given, "run_sync")
        self._is_session = hasattr(self._given, "get_bind")
        names = ("sync_session", "sync_connection")
        #: The blocking session or connection behind an async one. It is inspected, but never used
        #: for I/O.
        self._blocking = getattr(self._given, names[not self._is_session], self._given)
        self._bind = _bind_of(self._blocking) if self._is_session else self._blocking
        dialect = self._bind.dialect.name
        if dialect not in ("postgresql", "sqlite"):
            raise UsageError(f"there is no guard for {dialect}; use PostgreSQL or SQLite")
        self.is_sqlite = dialect == "sqlite"

    async def row(self, sql: str, values: Values | None = None) -> Row | None:
        row = (await self._execute(sql, values)).first()
        return None if row is None else tuple(row)

    async def run(self, sql: str, values: Values | None = None) -> int:
        return int((await self._execute(sql, values)).rowcount)

    async def execute(self, statement: Statement) -> Result:
        sql, params = statement
        query = sqlalchemy.text(sql) if isinstance(sql, str) else sql
        # A session could otherwise choose an engine on which nothing was admitted.
        options = {"bind_arguments": {"bind": self._bind}} if self._is_session else {}
        result = await self.done(self._given.execute(query, params, **options))
        try:
            rows = result.all()
        except sqlalchemy.exc.ResourceClosedError:
            # The statement returns no rows. An ORM's bulk write has no count either.
            return Result.of(result.rowcount, []) if hasattr(result, "rowcount") else Result(-1, [])
        return Result.of(0, rows)

    def text_of(self, sql: Any) -> str:
        is_text = isinstance(sql, (sqlalchemy.TextClause, sqlalchemy.TextualSelect, sqlalchemy.DDL))
        return str(sql) if is_text else super().text_of(sql)

    def content_of(self, sql: Any) -> object:
        if isinstance(sql, str):
            return sql
        compiled = sql.compile(dialect=self._bind.dialect)
        return str(compiled), compiled.params

    def shape_of(self, sql: Any) -> str:
        return sql if isinstance(sql, str) else str(sql.compile(dialect=self._bind.dialect))

    async def in_transaction(self) -> bool:
        return bool(self._given.in_transaction())

    async def is_implicit(self) -> bool:
        if self._blocking.in_nested_transaction():
            return False
        if not self._is_session:
            # A connection does not record who began its transaction. But after an explicit
            # `begin()`, or inside a session, something else holds a reference to the transaction.
            # If there is no such reference, SQLAlchemy has begun the transaction automatically.
            return other_references(self._blocking.get_transaction) == 0
        session, transaction = self._blocking, self._blocking.get_transaction()
        require_parts("sqlalchemy.SessionTransaction", transaction)
        engines = {connection.engine for connection, *_ in transaction._connections.values()}
        has_changes = session.new or session.dirty or session.deleted
        is_automatic = transaction.origin.name == "AUTOBEGIN"
        return is_automatic and not has_changes and engines <= {self._bind.engine}

    def is_joined(self) -> bool:
        return isinstance(self._bind, sqlalchemy.Connection) and self._bind.in_transaction()

    async def interpolator(self) -> Any:
        name = self._bind.dialect.driver
        if not name.startswith("psycopg"):
            return None
        connection = (await self._pooled()).driver_connection
        binds = name == "psycopg" and connection.cursor_factory.__name__ in (
            "Cursor",
            "AsyncCursor",
        )
        return None if binds else connection

    async def watch(self) -> IsOpen:
        alive = weakref.ref((await self._blocking_connection()).get_transaction())
        return lambda: getattr(alive(), "is_active", False)

    async def watch_failure(self, is_open: IsOpen) -> HasFailed | None:
        connection = await self._blocking_connection()
        if not self.is_sqlite:
            _unchecked.add(connection.get_transaction())
            _listen(connection)
        # After a failed flush, `commit()` raises, but `with session.begin()` rolls back without an
        # error. So only an explicitly begun session transaction needs a probe.
        if not self._is_session or self._blocking.get_transaction().origin.name == "AUTOBEGIN":
            return None
        session = weakref.proxy(self._blocking)
        admitted = weakref.ref(session.get_transaction())
        return lambda: not session.is_active and session.get_transaction() is admitted()

    def is_marked_for_rollback(self) -> bool:
        return self._is_session and not self._blocking.is_active

    def has_committed(self) -> bool:
        # A failed commit ends with a rollback, which closes the session's transaction. Only an
        # `after_commit` hook that raises leaves that transaction behind, inactive.
        transaction = self._blocking.get_transaction() if self._is_session else None
        return transaction is not None and not transaction.is_active

    async def runs_without_begin(self) -> bool:
        # After a COMMIT in plain SQL, asyncpg and psycopg2 send no new BEGIN.
        name = self._bind.dialect.driver
        if name not in ("asyncpg", "psycopg2") or not await self.in_transaction():
            return False
        return not await raw_driver_for((await self._pooled()).driver_connection).in_transaction()

    async def connection_id(self) -> int:
        return id(await self._blocking_connection())

    async def veto_commit(self, veto: Veto) -> None:
        connection = await self._blocking_connection()
        _vetoes.setdefault(connection.get_transaction(), set()).add(veto)
        _listen(connection)

    async def notify_end(self, callback: Callable[[], None]) -> None:
        connection = await self._blocking_connection()
        _callbacks.setdefault(connection.get_transaction(), set()).add(callback)
        _listen(connection)

    async def route(self) -> object:
        return self._bind.engine

    async def reload(self) -> None:
        if "sqlalchemy.orm" not in sys.modules:
            return
        from . import orm

        def reload(given: Any) -> None:
            for session in [given] if self._is_session else orm.sessions_on(given):
                orm.reload(session, self._bind.engine)

        if self.is_async:
            await self._given.run_sync(reload)
        else:
            reload(self._given)

    async def sqlite_is_in_transaction(self) -> bool:
        return bool((await self._pooled()).driver_connection.in_transaction)

    async def autocommits(self) -> bool:
        if not self._given.in_transaction():
            # Begin the transaction now, as the next statement would. On SQLite, an event listener
            # of the application may send the real BEGIN at this point.
            await self.done(self._given.begin())
        pooled = await self._pooled()
        if self.is_sqlite:
            return sqlite_autocommits(pooled.driver_connection)
        return bool(pooled.dbapi_connection.autocommit)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        async with self.entered(self._given.begin()):
            if await self.autocommits():
                raise UsageError(
                    "with isolation_level AUTOCOMMIT, SQLAlchemy begins no transaction; use a "
                    "connection with another isolation level"
                )
            yield

    async def savepoints(self) -> list[str]:
        names: list[str] = []
        nested = (await self._blocking_connection()).get_nested_transaction()
        while nested is not None:
            names.insert(0, nested._savepoint)
            nested = nested._previous_nested
        return names

    async def flush(self) -> None:
        if self._is_session:
            await self.done(self._given.flush())

    def _owner(self) -> Any:
        return self._given

    async def _execute(self, sql: str, values: Values | None) -> Any:
        connection = await self._connection()
        if self.is_sqlite:
            return await self.done(connection.exec_driver_sql(sql, dict(values or {})))
        return await self.done(connection.execute(sqlalchemy.text(sql), values))

    async def _connection(self) -> Any:
        """Returns the connection on which the guard's statements run.

        They do not run on the session, because it would flush its changes before the admission.
        """
        if not self._is_session:
            return self._given
        return await self.done(self._given.connection(bind_arguments={"bind": self._bind}))

    async def _blocking_connection(self) -> Any:
        connection = await self._connection()
        return connection.sync_connection if self.is_async else connection

    async def _pooled(self) -> Any:
        return (await self._blocking_connection()).connection


def _bind_of(session: Any) -> Any:
    """Returns the session's default engine or connection, or else the only one in `binds`."""
    try:
        return session.get_bind()
    except sqlalchemy.exc.UnboundExecutionError:
        binds = set(_binds_of(session).values())
    if len(binds) != 1:
        raise UsageError(
            f"the session has {len(binds)} engines and no default one; give the connection of the "
            'table that you write: session.connection(bind_arguments={"mapper": YourModel})'
        )
    return binds.pop()


def _binds_of(session: Any) -> Any:
    if not sqlalchemy.__version__.startswith("2.0."):
        return session.binds
    require_parts("sqlalchemy.Session of 2.0", session)
    return session._Session__binds


def _listen(connection: Any) -> None:
    if connection not in _listening:
        _listening.add(connection)
        sqlalchemy.event.listen(connection, "commit", _ask_vetoes)
        for end in ("commit", "rollback"):
            sqlalchemy.event.listen(connection, end, _call_back)


def _call_back(connection: Any) -> None:
    if (transaction := connection.get_transaction()) is not None:
        for callback in _callbacks.pop(transaction, ()):
            callback()


def _ask_vetoes(connection: Any) -> None:
    for veto in (*_vetoes.get(connection.get_transaction(), ()), lambda: _abort_of(connection)):
        if (error := veto()) is not None:
            # Roll back here. SQLAlchemy sends no ROLLBACK after a failed commit, so a later commit
            # would store the vetoed writes.
            connection.dialect.do_rollback(connection.connection)
            raise error


def _abort_of(connection: Any) -> Exception | None:
    if connection.get_transaction() not in _unchecked:
        return None
    # psycopg and psycopg2 report an aborted transaction without a round trip.
    info = getattr(connection.connection.driver_connection, "info", None)
    if info is not None:
        return UsageError(ABORTED) if info.transaction_status == TRANSACTION_FAILED else None
    try:
        connection.exec_driver_sql("SELECT 1").close()
    except sqlalchemy.exc.DBAPIError as error:
        if not is_aborted(error):
            raise
        return UsageError(ABORTED)
    return None
