"""The logic of guarded writes that PostgreSQL and SQLite share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from typing import TypeVar

from ._calls import log
from ._drivers import Driver, diagnose, is_disconnect
from ._errors import Error, GrantLost, IntentReused, Refused, Superseded, UsageError, upgrade_step
from ._intents import OTHER_STATEMENT, IntentUse, use_of
from ._lease import Lease
from ._transactions import Admitted, TransactionIdentity
from ._write import Admission, Write

T = TypeVar("T")

#: The error message for the commit of a refused transaction.
REFUSED = "the epochd guard refused this transaction, and all of it was rolled back"
ROLLED_BACK = (
    "the transaction has ended with a rollback inside its block, and what it wrote is not stored; "
    "to undo a transaction, raise an error, and catch it outside the block"
)
_BARRIER_FOR_GRANT = (
    "give connect() or this grant barriers=[the pool or connection], or barriers=[] if it reads "
    "only inside guarded transactions"
)
_BARRIER_FOR_RUN = (
    "give connect() barriers=[the pool or connection], so that every step of the run raises it, "
    "and start the run again: an earlier step may have read without the barrier"
)
#: Above READ COMMITTED, a barrier fails with this SQLSTATE if it waits for the previous holder's
#: transaction and that transaction commits.
_SERIALIZATION_FAILURE = "40001"
_BARRIER_RETRIES = 5


class KeysImported(Exception):  # noqa: N818 - no error
    """Makes a `Guard` commit an import of keys, and begin a new transaction.

    Otherwise all other importers would wait until the application's transaction ends.
    """


class Guard(ABC):
    """Runs one grant's guard calls on one connection."""

    #: The transaction of the last admission. It is None if no other connection can reach the
    #: database.
    identity: TransactionIdentity | None = None
    #: The name of the database that the last call has reached.
    database = ""
    #: Whether the guard's table of refusals gets an `IntentReused`.
    records_reuse = True
    #: The use of an intent that the last admission has added.
    _new_use: IntentUse | None = None
    #: Whether the admission is that of a `transaction` block.
    _is_block = False
    #: Whether `_admit` and `_advance` may raise `KeysImported`.
    _may_begin_again = False

    def __init__(self, driver: Driver, lease: Lease) -> None:
        self.driver = driver
        self.lease = lease
        self.certificate = lease.certificate()

    async def admit(self, write: Write) -> Admission:
        await self._require_transaction()
        async with self._all_or_nothing(write):
            admission = await self._admit_action(write)
            if (is_open := await self.driver.watch()) is not None:
                has_failed = await self.driver.watch_failure(is_open)
                connection_id = await self.driver.connection_id()
                await self._keep_for(Admitted(connection_id, self.identity, is_open, has_failed))
                if self.driver.is_async:
                    self.lease.commits.watch_own(connection_id, is_open)
            await self.driver.reload()
        return admission

    @asynccontextmanager
    async def transaction(self, write: Write) -> AsyncIterator[Admission]:
        self._is_block = True
        if await self.driver.can_begin():
            self._may_begin_again = not self.lease.transactions.any_open()
            block = self.driver.transaction()
        else:
            block = await self._take_over("commit or roll it back first, or call admit() in it")
        # A rollback that the application requests through its driver is not a failure. psycopg's
        # `Rollback` exception is such a request: it skips the checks below, and `block` swallows
        # it.
        begins_again = has_ended_early = False
        with self.explaining_disconnect(), ExitStack() as after_block:
            async with block:
                try:
                    admission = await self._admit_block(write, after_block)
                except KeysImported:
                    begins_again = True
                    self._may_begin_again = False
                else:
                    yield admission
                    if not self.driver.is_rollback_requested():
                        self._require_unmarked()
                        has_ended_early = not await self._is_intact()
                        if (outlived := self.lease.job.loss()) and not has_ended_early:
                            raise outlived
                        # The end of `block` commits, and `after_block` sees the outcome.
                        after_block.enter_context(self.lease.commits.committing(self.is_stored))
            if has_ended_early:
                await self._require_committed()
        if begins_again:
            async with self.transaction(write) as admission:
                yield admission

    def is_stored(self, error: BaseException) -> bool | None:
        """Whether a transaction is stored although its COMMIT raised `error`. None if unknown.

        A cancellation, a client's time-out and a lost connection prove nothing.
        """
        if self.driver.has_committed():
            return True
        if not isinstance(error, Exception) or is_disconnect(error):
            return None
        is_refusal = self.driver.is_sqlite or isinstance(error, Error) or diagnose(error)[0]
        return False if is_refusal else None

    @contextmanager
    def explaining_disconnect(self) -> Iterator[None]:
        """Turns the error of a lost connection into `GrantLost`, if the grant is lost too.

        A successor terminates a stalled holder's connection, and the holder must not retry.
        """
        try:
            yield
        except Exception as error:
            if is_disconnect(error) and (loss := self.lease.real_loss()) is not None:
                self.lease.commits.report_in(loss)
                raise loss from error
            raise

    async def _admit_block(self, write: Write, after_block: ExitStack) -> Admission:
        await self._require_transaction()
        after_block.enter_context(self._forgetting_unless_stored())
        async with self._all_or_nothing(write):
            admission = await self._admit_action(write)
            is_open = await self.driver.watch() or (lambda: True)
            connection_id = await self.driver.connection_id()
            admitted = Admitted(connection_id, self.identity, is_open, is_block=True)
            after_block.callback(admitted.end)
            await self._keep_for(admitted)
            await self.driver.reload()
        return admission

    async def _admit_action(self, write: Write) -> Admission:
        """Admits the write, unless its intent has named another action."""
        try:
            admission = await self._following(lambda: self._admit(write))
        except IntentReused as refusal:
            if write.payload is None:
                refusal.args = (f"{refusal}; {OTHER_STATEMENT}",)
            raise
        use = use_of(self.lease, write, self.database)
        if use is None:
            return admission
        if admission.replayed and use.is_reused_by(write.statement):
            self.records_reuse = False
            raise use.refusal()
        use.remember(write.statement)
        self._new_use = None if admission.replayed else use
        return admission

    @contextmanager
    def _forgetting_unless_stored(self) -> Iterator[None]:
        """Lets the application repeat an intent after a rollback, or a commit in doubt."""
        try:
            yield
        except BaseException:
            if self._new_use is not None:
                self._new_use.forget()
            raise

    async def _following(self, call: Callable[[], Awaitable[T]]) -> T:
        """Calls the guard. If a step beside this one has raised the epoch, follows and repeats."""
        while self.lease.is_step:
            epoch = self.lease.rank()[1]
            self.certificate = self.lease.certificate()
            await self._begin_try()
            try:
                answer = await call()
            except Superseded:
                if not await self.driver.result(self.lease.follow(epoch)):
                    raise
                await self._end_try(is_refused=True)
            else:
                await self._end_try(is_refused=False)
                return answer
        return await call()

    async def _begin_try(self) -> None:
        """Lets the open transaction survive a refusal, until `_end_try`."""
        return

    async def _end_try(self, *, is_refused: bool) -> None:
        return

    def _no_barrier(self) -> UsageError:
        next_step = _BARRIER_FOR_RUN if self.lease.is_step else _BARRIER_FOR_GRANT
        return UsageError(
            f"{self.lease.arguments.scope!r} has had no barrier in this database, so an earlier "
            f"holder may have written after this worker's reads; {next_step} "
            f"{upgrade_step('Name the barriers')}"
        )

    async def _keep_for(self, admitted: Admitted) -> None:
        """Keeps the scope until this transaction ends, even if the grant's block ends first.

        A successor that got the scope before the commit could read rows that are about to change.
        """
        self.lease.transactions.add(admitted)
        await self.driver.notify_end(self.lease.on_transaction_end)
        await self.driver.veto_commit(self.lease.commit_veto)

    async def finish(self, intent: str, outcome: bytes) -> None:
        await self._require_transaction()
        try:
            await self._finish(intent, outcome)
        except Error:
            await self.driver.shielded(self._abort(None))
            raise

    async def advance(self) -> bool:
        """Commits a barrier, after which the application may write to this database."""
        has_risen = await self._raise_barrier()
        self.lease.fenced_databases.add(self.database)
        return has_risen

    async def _raise_barrier(self) -> bool:
        next_step = (
            "a barrier must commit by itself, so commit or roll back first, or take the grant "
            "before the transaction begins; where you cannot, as under Django's ATOMIC_REQUESTS, "
            "give the grant barriers=[] and this database no barrier in connect(), and call "
            "admit() before you read"
        )
        if not await self.driver.can_begin():
            # Commit the implicit transaction, because its snapshot may predate the fence. The
            # barrier gets a new one.
            async with await self._take_over(next_step):
                pass
        if self.driver.is_joined():
            raise UsageError(f"the session's connection is in a transaction already; {next_step}")
        for _ in range(_BARRIER_RETRIES):
            try:
                return await self._commit_barrier()
            except Exception as error:
                if diagnose(error)[0] != _SERIALIZATION_FAILURE:
                    raise
        return await self._commit_barrier()

    async def _commit_barrier(self) -> bool:
        self._may_begin_again = not self.lease.transactions.any_open()
        async with self.driver.transaction():
            with suppress(KeysImported):
                async with self._all_or_nothing(None):
                    has_risen = await self._following(self._advance)
                    # Reload the ORM's objects before the commit. After the commit, the queries for
                    # that would begin a transaction that the application does not expect.
                    await self.driver.reload()
                    return has_risen
        return await self._commit_barrier()

    async def advance_for_read(self) -> bool:
        """Raises the fence before a read on this connection.

        In an open transaction the barrier is not committed, but the fence's lock protects the read.
        It never counts for the application's own writes, whose reads may have come earlier.
        """
        if not await self.driver.in_transaction():
            return await self._raise_barrier()
        async with self._all_or_nothing(None):
            return await self._following(self._advance)

    async def _take_over(self, next_step: str) -> AbstractAsyncContextManager[object]:
        """Returns a context manager that commits or rolls back the open transaction.

        Raises `UsageError` unless the driver began that transaction implicitly, and it has only
        read so far.
        """
        if not await self.driver.is_implicit() or await self.has_written(self.driver):
            raise UsageError(
                "the connection is in a transaction already, which you or another task began, or "
                f"which has changes or was refused; {next_step}"
            )
        return self.driver.take_over()

    async def _renew_certificate(self) -> None:
        """Fetches a new certificate, because the key that signed the current one was retired.

        A failure is ignored, since the guard then refuses the old certificate.
        """
        with suppress(Error):
            self.certificate = await self.driver.result(self.lease.certify())

    def _require_unmarked(self) -> None:
        if self.driver.is_marked_for_rollback():
            raise UsageError(
                "the transaction was aborted by an error that was caught, and nothing of it is "
                "stored; let an error leave the block, or run the statement that may fail in a "
                "savepoint"
            )

    async def _is_intact(self) -> bool:
        """Whether the admitted transaction is still open, so that the block's commit stores it.

        Raises if the transaction that is open now must not commit.
        """
        return True

    async def _require_committed(self) -> None:
        """Raises unless the transaction that ended inside the block was committed."""
        raise UsageError(ROLLED_BACK)

    async def _require_transaction(self) -> None:
        if await self.driver.autocommits():
            raise UsageError(
                "the connection is in autocommit mode, so the check and the write would be two "
                "transactions; begin one first, or use `with grant.transaction(connection):`"
            )

    @asynccontextmanager
    async def _all_or_nothing(self, write: Write | None) -> AsyncIterator[None]:
        """Undoes the transaction, unless the guard admits it and the grant is still held.

        The guard is called even if the grant is known to be lost. Only the guard's refusal reports
        whether the intent took effect, and leaves a record of the late write.
        """
        try:
            yield
        except Error as error:
            refusal = error if isinstance(error, Refused) else None
            if refusal is not None and write is not None:
                refusal.intent, refusal.payload = write.intent, write.payload
            if isinstance(error, GrantLost):
                self.lease.lose(error)
            is_recorded = self.records_reuse or not isinstance(error, IntentReused)
            await self.driver.shielded(self._abort(refusal if is_recorded else None))
            if not isinstance(error, GrantLost):
                self.lease.check()
            raise
        if self.lease.loss() is not None:
            await self.driver.shielded(self._abort(None))
            self.lease.check()

    async def _abort(self, refusal: Refused | None) -> None:
        """Rolls the whole transaction back, and records a refusal in a transaction of its own.

        The driver's open blocks still expect their transaction and savepoints, so empty ones are
        created for them to roll back. The commit of that empty transaction is made to fail:
        otherwise an application that catches the error and commits would believe that its earlier
        work is stored. Failures here are only logged, so that they do not hide the original error.
        """
        if self.driver.spare_test_transaction():
            return
        try:
            savepoints = await self.driver.savepoints()
            await self._roll_back()
            if refusal is not None:
                try:
                    await self._record(refusal)
                    refusal.recorded = True
                except Exception as failure:
                    log.warning("the refusal was not recorded: %s", failure)
                    await self._roll_back()
            # Set up the failure of the commit before creating the savepoints. Otherwise a rollback
            # to one of them would undo that setup.
            await self._fail_at_commit()
            for name in savepoints:
                await self.driver.run(f"SAVEPOINT {name}")
        except Exception as failure:
            log.warning("the connection failed during the rollback: %s", failure)

    @abstractmethod
    async def _admit(self, write: Write) -> Admission: ...

    @abstractmethod
    async def _finish(self, intent: str, outcome: bytes) -> None: ...

    @abstractmethod
    async def _advance(self) -> bool: ...

    @abstractmethod
    async def _roll_back(self) -> None:
        """Rolls back, and begins the next transaction."""

    @abstractmethod
    async def _record(self, refusal: Refused) -> None:
        """Records the refusal, commits, and begins the next transaction."""

    @abstractmethod
    async def _fail_at_commit(self) -> None:
        """Makes the commit of the empty transaction raise."""

    @staticmethod
    @abstractmethod
    async def has_written(driver: Driver) -> bool:
        """Whether the open transaction may have changed something, or was refused."""
