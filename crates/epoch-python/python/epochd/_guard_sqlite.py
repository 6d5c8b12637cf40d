"""Runs the Rust SQLite guard's statements and decisions on the application's own connection."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from . import _native
from ._drivers import Driver, Row
from ._errors import NotReady, Refused, UsageError, from_json, translated
from ._fence_wait import unnested
from ._guard import REFUSED, Guard
from ._transactions import TransactionIdentity
from ._verify import now_ms, verified
from ._write import Admission, Write

SQL = _native.SQLITE_STATEMENTS

# This UPDATE changes no row. It only takes the write lock, which works even in a transaction that
# began without that lock.
_LOCK = "UPDATE main.epoch_meta SET version = version WHERE 0"
_IS_OPEN = "SELECT 1 FROM main.epoch_admission"
_HAS_PROTECTED_TABLE = r"""SELECT 1 FROM main.sqlite_schema
    WHERE type = 'trigger' AND name LIKE 'epoch\_protect\_%' ESCAPE '\'"""
_FINISH = """UPDATE main.epoch_intent SET outcome = :outcome
    WHERE scope = :scope AND intent = :intent AND epoch >= :epoch AND length(outcome) = 0"""
_FAIL_AT_COMMIT = (
    """CREATE TEMP TABLE epochd_refused (id INTEGER PRIMARY KEY,
        parent REFERENCES epochd_refused DEFERRABLE INITIALLY DEFERRED)""",
    "INSERT INTO temp.epochd_refused VALUES (1, 0)",
)
_FENCE_COLUMNS = [
    "incarnation",
    "epoch",
    "group",
    "term",
    "leader",
    "index",
    "offset",
    "holder",
    "grant",
]


async def lock(driver: Driver) -> None:
    """Takes the write lock before anything is read, so that what is read cannot change.

    This also adds what the file of an earlier release lacks.
    """
    await check_tables(driver, takes_lock=True)
    if not await driver.row(SQL["HAS_SAFEGUARDS"]):
        if not await driver.row(SQL["HAS_RETENTION"]):
            await run_script(driver, SQL["RETENTION"])
        await run_script(driver, SQL["SAFEGUARDS"])


async def check_tables(driver: Driver, *, takes_lock: bool) -> None:
    """Refuses a database whose guard tables are missing or of another version."""
    try:
        if takes_lock:
            await driver.run(_LOCK)
        found = await driver.row(SQL["READ_VERSION"])
    except Exception as error:
        if "no such table" not in str(error):
            raise
        raise NotReady(
            "the database has no guard tables; call epochd.sqlite.install(connection) once",
            {"reason": "NOT_READY"},
        ) from error
    if found != (_native.SQLITE_VERSION,):
        raise NotReady(
            f"the guard tables are of version {found and found[0]}, and this package knows "
            f"{_native.SQLITE_VERSION}; use a newer one",
            {"reason": "NOT_READY"},
        )


async def run_script(driver: Driver, script: str) -> None:
    """Runs a SQL script in the open transaction. `executescript` would commit it first."""
    # sqlite3 is imported late, because Python can be built without it.
    import sqlite3

    statement = ""
    for line in script.splitlines(keepends=True):
        statement += line
        if sqlite3.complete_statement(statement):
            await driver.run(statement)
            statement = ""


class SqliteGuard(Guard):
    #: The certificate, once it is verified.
    _verified: _native.Certificate | None = None
    #: The scope and the operation that a refusal is recorded under.
    _scope = _operation = ""
    #: Whether `transaction` runs this call. Only then can the guard lock the protected tables again
    #: before the commit.
    _owns_transaction = False

    @asynccontextmanager
    async def transaction(self, write: Write) -> AsyncIterator[Admission]:
        """Makes the protected tables writable for the block, by inserting an admission row.

        The row is deleted before the commit, or the tables would stay writable for everyone.
        """
        self._owns_transaction = True
        was_opened = False
        try:
            async with super().transaction(write) as admission:
                await self.driver.run(SQL["CLOSE_TABLES"])
                if not admission.replayed:
                    await self.driver.run(SQL["OPEN_TABLES"], {"scope": write.scope})
                    was_opened = True
                await self.driver.run("SAVEPOINT epochd_admitted")
                yield admission
                if not self.driver.is_rollback_requested():
                    await self._release_admitted()
                    await self.driver.run(SQL["CLOSE_TABLES"])
        except BaseException:
            if was_opened:
                await self.driver.shielded(self._close_if_committed())
            raise
        if self.driver.is_rollback_requested():
            await self._close_if_committed()

    async def _release_admitted(self) -> None:
        self._require_unmarked()
        try:
            await self.driver.flush()
            await self.driver.run("RELEASE epochd_admitted")
        except Exception as error:
            if "no such savepoint" not in str(error):
                raise
            raise UsageError(
                "the transaction has ended inside its block, by a commit, a rollback or an error "
                "that was caught; leave its end to transaction(), and check what the block wrote"
            ) from error

    async def _close_if_committed(self) -> None:
        async with self.driver.transaction():
            is_open = await self.driver.row(_IS_OPEN)
        if is_open:
            async with self.driver.transaction():
                await self.driver.run(SQL["CLOSE_TABLES"])

    async def _admit(self, write: Write) -> Admission:
        self._scope, self._operation = write.scope, "write"
        certificate = await self._verify()
        await self._lock_unless_nested()
        if (refusal := await self._cluster_refusal(certificate)) is not None:
            raise from_json(refusal)
        if write.needs_barrier and not self.lease.waives_barriers:
            await self._require_barrier()
        if not self._owns_transaction:
            await self._require_writable_tables()
        keys = {"scope": write.scope, "intent": write.intent, "now": now_ms()}
        row = await self.driver.row(SQL["READ_FENCE"], keys)
        revision = 0 if row is None else row[9]
        recorded = None if write.intent is None else await self.driver.row(SQL["READ_INTENT"], keys)
        with translated():
            is_replay, raises, refusal = certificate.decide(
                write.scope,
                _fence(row),
                None if write.intent is None else (write.intent, write.digest),
                None if recorded is None else recorded[0],
                write.expected_revision,
                revision,
            )
        if row is None and raises and await self._is_forgotten(certificate):
            refusal = certificate.forgotten()
        if refusal is not None:
            raise from_json(refusal)
        if raises:
            await self._raise_fence(certificate)
        if is_replay and recorded is not None:
            return Admission(True, recorded[2], recorded[1] or None)
        await self._record_write(write, revision + 1, certificate.fence()[1])
        return Admission(False, revision + 1)

    async def _require_barrier(self) -> None:
        """Raises unless this database has had a barrier. One in memory is known by its fence."""
        lease = self.lease
        if self.identity is not None and self.database in lease.fenced_databases:
            return
        fence = await self.driver.row(SQL["READ_FENCE"], {"scope": lease.arguments.scope})
        if not lease.fenced_databases or fence is None or fence[1] < lease.first_epoch:
            raise self._no_barrier()

    async def _lock_unless_nested(self) -> None:
        main = await self.driver.row("PRAGMA database_list")
        # A database in memory has no file.
        if main is not None and (file := main[2]):
            self.database = file
            connection_id = await self.driver.connection_id()
            self.identity = TransactionIdentity(file, connection_id)
            around = self.lease.transactions.apart_from(connection_id).around_caller()
            await self.driver.result(unnested(self.lease, around, self.identity))
        await lock(self.driver)

    async def _require_writable_tables(self) -> None:
        if await self.driver.row(_HAS_PROTECTED_TABLE) and not await self.driver.row(_IS_OPEN):
            raise UsageError(
                "this SQLite database has protected tables, which admit() could not close again "
                "before your commit; use `with grant.transaction(connection):`"
            )

    async def _record_write(self, write: Write, revision: int, epoch: int) -> None:
        """Records the intent and the revision, and deletes some expired intents and scopes."""
        values = {"scope": write.scope, "revision": revision, "now": now_ms()}
        if write.intent is not None:
            intent = {"intent": write.intent, "payload": write.digest, "outcome": b""}
            await self.driver.run(SQL["RECORD_INTENT"], {**values, **intent, "epoch": epoch})
        await self.driver.run(SQL["NOTE_WRITE"], values)
        await self.driver.run(SQL["SWEEP"], values)

    async def _finish(self, intent: str, outcome: bytes) -> None:
        if len(outcome) > _native.OUTCOME_BYTES_MAX:
            raise UsageError(
                f"the outcome has {len(outcome)} bytes, and at most {_native.OUTCOME_BYTES_MAX} "
                "are stored; store less",
                {"reason": "TOO_LARGE"},
            )
        scope, epoch = self.lease.arguments.scope, self.lease.first_epoch
        values = {"scope": scope, "intent": intent, "epoch": epoch, "outcome": outcome}
        is_open = await self.driver.sqlite_is_in_transaction()
        if not is_open or not await self.driver.run(_FINISH, values):
            raise UsageError(
                f"the intent {intent!r} was not admitted in this transaction, or has its outcome; "
                "call finish() once, between admit() and the commit",
                {"reason": "INVALID_ARGUMENT"},
            )

    async def _advance(self) -> bool:
        self._scope, self._operation = self.lease.arguments.scope, "barrier"
        certificate = await self._verify()
        await self._lock_unless_nested()
        raises, refusal = await self._decide_advance(certificate)
        if refusal is not None:
            raise from_json(refusal)
        if raises:
            await self._raise_fence(certificate)
            await self.driver.run(SQL["SWEEP"], {"now": now_ms()})
        return raises

    async def _decide_advance(self, certificate: _native.Certificate) -> tuple[bool, str | None]:
        if (refusal := await self._cluster_refusal(certificate)) is not None:
            return False, refusal
        scope = self._scope
        row = await self.driver.row(SQL["READ_FENCE"], {"scope": scope})
        with translated():
            raises, refusal = certificate.decide_advance(scope, _fence(row))
        if row is None and raises and await self._is_forgotten(certificate):
            return False, certificate.forgotten()
        return raises, refusal

    async def _cluster_refusal(self, certificate: _native.Certificate) -> str | None:
        """Refuses another cluster. A file without a name takes the one that its fences prove."""
        await self.driver.run(SQL["CLUSTER"])
        cluster = certificate.cluster()
        if (named := await self.driver.row(SQL["READ_CLUSTER"])) is not None:
            return None if named[0] == cluster else certificate.wrong_cluster(named[0])
        evidence = {"cluster": cluster, "incarnation": certificate.fence()[0]}
        is_adopted = await self.driver.run(SQL["ADOPT_CLUSTER"], evidence)
        return None if is_adopted else certificate.wrong_cluster(None)

    async def _is_forgotten(self, certificate: _native.Certificate) -> bool:
        incarnation, epoch = certificate.fence()[:2]
        values = {"scope": self._scope, "incarnation": incarnation, "epoch": epoch}
        return await self.driver.row(SQL["IS_FORGOTTEN"], values) is not None

    async def _raise_fence(self, certificate: _native.Certificate) -> None:
        fence = dict(zip(_FENCE_COLUMNS, certificate.fence()))
        values = {**fence, "scope": self._scope, "now": now_ms()}
        await self.driver.run(SQL["RAISE_FENCE"], values)

    async def _verify(self) -> _native.Certificate:
        self._verified = await verified(self.lease, self.driver.result)
        return self._verified

    async def _roll_back(self) -> None:
        if await self.driver.sqlite_is_in_transaction():
            await self.driver.run("ROLLBACK")
        await self.driver.run("BEGIN")

    async def _record(self, refusal: Refused) -> None:
        await lock(self.driver)
        # The rollback has released the write lock, so the fence may have changed, and is compared
        # again.
        if self._verified is not None and (await self._decide_advance(self._verified))[0]:
            await self._raise_fence(self._verified)
        known = ("reason", "message", "holder", "incarnation", "epoch")
        values = {name: refusal.detail.get(name) for name in known}
        scope, operation = self._scope, self._operation
        values.update(at=now_ms(), operation=operation, scope=scope, intent=refusal.intent)
        await self.driver.run(SQL["RECORD_REFUSAL"], values)
        await self.driver.run(SQL["PRUNE_REFUSALS"], {"kept": _native.REFUSALS_MAX})
        await self.driver.run("COMMIT")
        await self.driver.run("BEGIN")

    async def _fail_at_commit(self) -> None:
        """Makes the commit raise, through SQLAlchemy's hook or a violated deferred foreign key.

        The foreign key works only with `PRAGMA foreign_keys`, which Django turns on.
        """
        await self.driver.veto_commit(lambda: Refused(REFUSED))
        if await self.driver.row("PRAGMA foreign_keys") == (1,):
            for statement in _FAIL_AT_COMMIT:
                await self.driver.run(statement)

    @staticmethod
    async def has_written(driver: Driver) -> bool:
        # sqlite3 begins a transaction only for a write.
        return await driver.sqlite_is_in_transaction()


def _fence(row: Row | None) -> Any:
    return None if row is None else row[:9]
