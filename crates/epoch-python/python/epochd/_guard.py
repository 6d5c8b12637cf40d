"""What guarded writes do on every database."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)

from ._drivers import Driver, diagnose, is_disconnect
from ._errors import Error, GrantLost, Refused, UsageError
from ._lease import Lease, log
from ._transactions import Admitted, TransactionIdentity
from ._write import Admission, Write

#: What the commit of a refused transaction says.
REFUSED = "the epochd guard refused this transaction, and all of it was rolled back"
ROLLED_BACK = (
    "the transaction has ended with a rollback inside its block, and what it wrote is not stored; "
    "to undo a transaction, raise an error, and catch it outside the block"
)
#: Above READ COMMITTED, a barrier gets this if the predecessor that it waits for commits.
_SERIALIZATION_FAILURE = "40001"
_BARRIER_RETRIES = 5


class KeysImported(Exception):  # noqa: N818 - no error
    """Asks `Guard.transaction` to commit and begin again: other importers wait for that commit."""


class Guard(ABC):
    """One grant's calls on one connection."""

    #: Where the last admission ran, if other connections can reach that database.
    identity: TransactionIdentity | None = None
    #: Whether `_admit` may raise `KeysImported`.
    _may_begin_again = False
    #: Whether it has done so.
    _has_begun_again = False

    def __init__(self, driver: Driver, lease: Lease) -> None:
        self.driver = driver
        self.lease = lease
        self.certificate = lease.certificate()

    async def admit(self, write: Write) -> Admission:
        await self._require_transaction()
        async with self._all_or_nothing(write):
            admission = await self._admit(write)
            if (is_open := await self.driver.watch()) is not None:
                has_failed = await self.driver.watch_failure(is_open)
                connection_id = await self.driver.connection_id()
                await self._keep_for(Admitted(connection_id, self.identity, is_open, has_failed))
            await self.driver.reload()
        return admission

    @asynccontextmanager
    async def transaction(self, write: Write) -> AsyncIterator[Admission]:
        if await self.driver.can_begin():
            self._may_begin_again = not (
                self._has_begun_again or self.lease.transactions.any_open()
            )
            block = self.driver.transaction()
        else:
            block = await self._take_over("commit or roll it back first, or call admit() in it")
        # A rollback that the caller requests of the driver's block is no failure. psycopg's
        # `Rollback` is such a request: it skips the checks, and the block swallows it.
        has_ended_early = commits = begins_again = False
        with self._explaining_disconnect(), ExitStack() as after_block:
            async with block:
                try:
                    admission = await self._admit_block(write, after_block)
                except KeysImported:
                    begins_again = self._has_begun_again = True
                    self._may_begin_again = False
                else:
                    yield admission
                    if not self.driver.is_rollback_requested():
                        self._require_unmarked()
                        has_ended_early = not await self._is_intact()
                        if self.lease.outlived is not None and not has_ended_early:
                            raise self.lease.outlived
                        commits = True
        if begins_again:
            async with self.transaction(write) as admission:
                yield admission
        if has_ended_early:
            await self._require_committed()
        if commits:
            self.lease.commits += 1

    @contextmanager
    def _explaining_disconnect(self) -> Iterator[None]:
        """A successor ends the connection of a stalled holder, which must not try again."""
        try:
            yield
        except Exception as error:
            if is_disconnect(error) and (loss := self.lease.real_loss()) is not None:
                raise loss from error
            raise

    async def _admit_block(self, write: Write, after_block: ExitStack) -> Admission:
        await self._require_transaction()
        async with self._all_or_nothing(write):
            admission = await self._admit(write)
            is_open = await self.driver.watch() or (lambda: True)
            connection_id = await self.driver.connection_id()
            admitted = Admitted(connection_id, self.identity, is_open, is_block=True)
            after_block.callback(admitted.end)
            await self._keep_for(admitted)
            await self.driver.reload()
        return admission

    async def _keep_for(self, admitted: Admitted) -> None:
        """A successor that got the scope before the commit could read what is about to change."""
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
        """Returns only when the barrier is committed."""
        next_step = (
            "a barrier must commit by itself, so commit or roll back first, raise it on another "
            "connection, or call admit() in this transaction before you read"
        )
        if not await self.driver.can_begin():
            # Its snapshot may be older than the fence, so the barrier gets a new transaction.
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
        async with self.driver.transaction(), self._all_or_nothing(None):
            has_risen = await self._advance()
            # After the commit, this would begin a transaction that the caller does not expect.
            await self.driver.reload()
            return has_risen

    async def advance_for_read(self) -> bool:
        """For a read on this connection: in an open transaction, the fence's lock protects it."""
        if not await self.driver.in_transaction():
            return await self.advance()
        async with self._all_or_nothing(None):
            return await self._advance()

    async def _take_over(self, next_step: str) -> AbstractAsyncContextManager[object]:
        """The block that ends the open transaction, if only a read has begun it."""
        if not await self.driver.is_implicit() or await self._has_written():
            raise UsageError(
                "the connection is in a transaction already, which you or another task began, or "
                f"which has changes or was refused; {next_step}"
            )
        return self.driver.take_over()

    async def _renew_certificate(self) -> None:
        """For a certificate whose key was retired. If that fails, the guard refuses the old one."""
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
        """Whether the block's commit will store the admitted transaction. False if that has ended.

        It raises if what is open now must not commit.
        """
        return True

    async def _require_committed(self) -> None:
        """After a block whose transaction was not intact, raises unless its caller committed it."""
        raise UsageError(ROLLED_BACK)

    async def _require_transaction(self) -> None:
        if await self.driver.autocommits():
            raise UsageError(
                "the connection is in autocommit mode, so the check and the write would be two "
                "transactions; begin one first, or use `with grant.transaction(connection):`"
            )

    @asynccontextmanager
    async def _all_or_nothing(self, write: Write | None) -> AsyncIterator[None]:
        """Undoes the transaction unless the guard agrees and the grant is still held.

        The database is asked even if the grant is known to be lost: only its refusal says whether
        the intent took effect, and leaves a record of the late write.
        """
        try:
            yield
        except Error as error:
            refusal = error if isinstance(error, Refused) else None
            if refusal is not None and write is not None:
                refusal.intent, refusal.payload = write.intent, write.payload
            if isinstance(error, GrantLost):
                self.lease.lose(error)
            await self.driver.shielded(self._abort(refusal))
            if not isinstance(error, GrantLost):
                self.lease.check()
            raise
        if self.lease.loss() is not None:
            await self.driver.shielded(self._abort(None))
            self.lease.check()

    async def _abort(self, refusal: Refused | None) -> None:
        """Rolls the whole transaction back, and records a refusal in a transaction of its own.

        The driver's blocks still expect their transaction and savepoints, so it gets empty ones to
        roll back. A caller that catches the error and commits would believe that its earlier work
        is stored, so that commit fails. No failure here may hide the caller's error.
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
            # Before the savepoints, so that a rollback to one of them does not undo it.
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

    @abstractmethod
    async def _has_written(self) -> bool:
        """Whether the open transaction may have changed something, or was refused."""
