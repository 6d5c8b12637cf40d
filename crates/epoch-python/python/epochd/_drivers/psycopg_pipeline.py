"""Sends a whole transaction in one round trip, with psycopg 3's pipeline mode.

Invariant: the COMMIT is explicit, and is queued last. The end of a pipeline would commit an
implicit transaction even if the application's statement was never sent, for example because of a
bad parameter. An intent would then be recorded without its write.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from typing import Any

import psycopg
from psycopg.rows import tuple_row

from .base import Driver, NotAdmitted, Result, Row, Statement, Values, pyformat
from .errors import is_disconnect


class Pipeline:
    """One call of `Driver.pipeline`."""

    def __init__(self, driver: Driver, connection: Any, prepare: bool | None) -> None:
        self._driver = driver
        self._connection = connection
        self._prepare = prepare
        self._control = plain_cursor(driver, connection)
        self._admission = plain_cursor(driver, connection)
        self._write = connection.cursor()

    async def run(
        self,
        admission: Sequence[tuple[str, Values]],
        statement: Statement,
        committing: AbstractContextManager[None],
    ) -> tuple[Row, Result]:
        connection, done = self._connection, self._driver.done
        was_manual, handled = not connection.autocommit, sys.exc_info()[1]
        try:
            # Without autocommit, psycopg would send its own BEGIN, and wait for the answer.
            if was_manual:
                await done(connection.set_autocommit(True))
            await self._exchange(admission, statement, committing)
            if was_manual:
                await done(connection.set_autocommit(False))
        except BaseException as error:
            await self._driver.shielded(self._restore(autocommit=not was_manual))
            _raise_hidden_interrupt(error, handled)
            is_answer = isinstance(error, psycopg.Error) and error.sqlstate
            if is_answer and self._admission.pgresult is None and not is_disconnect(error):
                raise NotAdmitted from error
            raise
        return await done(self._admission.fetchone()), await result_of(self._driver, self._write)

    async def _exchange(
        self,
        admission: Sequence[tuple[str, Values]],
        statement: Statement,
        committing: AbstractContextManager[None],
    ) -> None:
        done = self._driver.done
        cursors = [self._control] * (len(admission) - 1) + [self._admission]
        # Any `execute` may raise an earlier statement's error, and the pipeline's end then raises
        # another. Catch the first error inside, because psycopg would log the second as a warning.
        errors: list[Exception] = []
        with ExitStack() as until_answered:
            try:
                async with self._driver.entered(self._connection.pipeline()):
                    try:
                        await done(self._control.execute(self._begin(), prepare=False))
                        for cursor, (sql, values) in zip(cursors, admission):
                            await done(cursor.execute(pyformat(sql), values, prepare=self._prepare))
                        await done(self._write.execute(*statement))
                        until_answered.enter_context(committing)
                        await done(self._control.execute("COMMIT", prepare=False))
                    except Exception as error:
                        errors.append(error)
            except Exception as error:
                errors.append(error)
            if errors:
                raise errors[0]

    def _begin(self) -> str:
        """Returns the BEGIN that psycopg would send for this connection."""
        connection, words = self._connection, ["BEGIN"]
        if connection.isolation_level is not None:
            words += ["ISOLATION LEVEL", connection.isolation_level.name.replace("_", " ")]
        if connection.read_only is not None:
            words.append("READ ONLY" if connection.read_only else "READ WRITE")
        return " ".join(words)

    async def _restore(self, *, autocommit: bool) -> None:
        """Leaves the connection as the caller gave it, or else closes it.

        After Ctrl-C, a COPY, or a pooler's hang-up, psycopg may be unable to leave the pipeline.
        """
        connection, done = self._connection, self._driver.done
        is_restored = False
        # The original error gives the cause.
        with suppress(Exception):
            await done(connection.rollback())
            await done(connection.set_autocommit(autocommit))
            is_restored = not connection.pgconn.pipeline_status
        if not is_restored and not connection.closed:
            await done(connection.close())


def plain_cursor(driver: Driver, connection: Any) -> Any:
    """Returns a cursor that ignores the application's cursor and row factories."""
    kind: Any = psycopg.AsyncCursor if driver.is_async else psycopg.Cursor
    return kind(connection, row_factory=tuple_row)


def has_rows(cursor: Any) -> bool:
    # `description` would tell the same, but builds an object for each column.
    return cursor.rownumber is not None


async def result_of(driver: Driver, cursor: Any) -> Result:
    rows = await driver.done(cursor.fetchall()) if has_rows(cursor) else []
    return Result.of(cursor.rowcount, rows)


def _raise_hidden_interrupt(error: BaseException, handled: BaseException | None) -> None:
    """Raises the Ctrl-C behind an error of psycopg's clean-up, which a retry loop would swallow.

    `handled` is the exception that the caller was handling before the pipeline began.
    """
    hidden = error.__context__
    while hidden is not handled and isinstance(hidden, Exception):
        hidden = hidden.__context__
    if hidden is not handled and isinstance(hidden, (KeyboardInterrupt, SystemExit)):
        raise hidden from None
