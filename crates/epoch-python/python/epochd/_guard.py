"""What guarded writes do on every database."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from ._drivers import Driver
from ._errors import Error, GrantLost, Refused, UsageError
from ._lease import Lease, log
from ._write import Admission, Write


class Guard(ABC):
    """One grant's calls on one connection."""

    def __init__(self, driver: Driver, lease: Lease) -> None:
        self.driver = driver
        self.lease = lease
        self.certificate = lease.certificate()

    async def admit(self, write: Write) -> Admission:
        await self._require_transaction()
        async with self._all_or_nothing(write):
            return await self._admit(write)

    @asynccontextmanager
    async def transaction(self, write: Write) -> AsyncIterator[Admission]:
        if not await self.driver.can_begin():
            raise UsageError(
                "the connection is in a transaction already; commit or roll it back first, or "
                "call admit() in it"
            )
        await self._before_transaction()
        async with self.driver.transaction():
            yield await self.admit(write)

    async def finish(self, intent: str, outcome: bytes) -> None:
        await self._require_transaction()
        try:
            await self._finish(intent, outcome)
        except Error:
            await self.driver.shielded(self._abort(None))
            raise

    async def advance(self) -> bool:
        if await self.driver.in_transaction():
            async with self._all_or_nothing(None):
                return await self._advance()
        async with self.driver.transaction(), self._all_or_nothing(None):
            return await self._advance()

    async def _renew_certificate(self) -> None:
        """For a certificate whose key was retired. If that fails, the guard refuses the old one."""
        with suppress(Error):
            self.certificate = await self.driver.result(self.lease.certify())

    async def _before_transaction(self) -> None:  # noqa: B027 - most databases need nothing
        """Does what is better committed apart from the caller's work."""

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
        roll back. No failure here may hide the caller's error.
        """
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
            await self._restore_savepoints(savepoints)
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
    async def _restore_savepoints(self, savepoints: list[str]) -> None:
        """Makes the empty transaction look to the driver like the one that was rolled back."""
