"""One scope that is held, and the writes made under it."""

from __future__ import annotations

from collections.abc import Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, overload

from ._drivers import AsyncConnection, Connection, driver_for
from ._errors import UsageError
from ._guard import Guard
from ._guard_postgres import PostgresGuard
from ._guard_sqlite import SqliteGuard
from ._lease import Lease, Lost
from ._objects.granted import Objects
from ._objects.store import ObjectStore
from ._records import GrantRecords
from ._settings import Path
from ._write import Admission, Write, as_bytes, intent_id


class Grant(GrantRecords):
    """A scope that this worker holds, as `with client.grant(...)` gives it.

    The methods that take a connection accept psycopg 3, psycopg2, asyncpg, sqlite3, Django and
    SQLAlchemy. With an async connection, await them.
    """

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self._stores: dict[Path, ObjectStore] = {}
        incarnation, epoch = lease.rank()
        #: The name of what is held.
        self.scope: str = lease.arguments.scope
        #: The fencing token: higher than that of every earlier grant of the scope.
        self.epoch: int = epoch
        #: The incarnation that issued the epoch. It changes when a backup is restored.
        self.incarnation: str = incarnation
        #: This worker's name.
        self.holder: str = lease.holder()
        #: The task and the attempt's number, or None for a grant without a task.
        self.task: str | None = lease.arguments.task
        self.attempt: int | None = lease.arguments.attempt
        #: True once the grant is lost or released.
        self.lost: Lost = Lost(lease)

    @property
    def certificate(self) -> str:
        """The signed proof of this grant. It is renewed in the background: read it for each use."""
        return self._lease.certificate()

    def check(self) -> None:
        """Raises `GrantLost` if the grant is lost. It makes no call to the cluster."""
        self._lease.check()

    def progress(self) -> None:
        """Reports progress. A grant with a `stall_limit` is renewed only while this is called."""
        self._lease.progress()

    def task_intent(self, step: str = "") -> str:
        """An intent id that all attempts of the task share, so that a retry repeats no effect.

        Give each effect of the task its own `step`. Otherwise the second is a replay of the first.
        """
        if self._lease.attempt is None:
            raise UsageError(
                f"the grant of {self.scope!r} has no task; give task= and attempt=, or take it "
                "inside epochd.attempt() or a Temporal worker with EpochdPlugin. A plain thread "
                "inherits no task, and a local activity has none"
            )
        return self._lease.attempt.intent(step)

    @overload
    def admit(
        self,
        connection: Connection,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> Admission: ...

    @overload
    def admit(
        self,
        connection: AsyncConnection,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> Coroutine[Any, Any, Admission]: ...

    def admit(
        self,
        connection: object,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> Any:
        """Has the guard admit a write in the caller's transaction. Admit before you read.

        What the transaction reads after this call, no other holder changes until it ends. The scope
        is kept until then, also if the grant's block ends first. A SQLAlchemy session's objects
        are reloaded, apart from their pending changes.

        `intent` names the action, so that a retry is a replay and no second effect. `payload` is
        what the action writes; only its hash is sent. `expected_revision` is the revision that the
        change is based on. `scope` is the resource's own, if the caller derives it from the data.

        A refusal raises a subclass of `Refused`, and a lost grant `GrantLost`. The whole
        transaction is then undone, savepoints included. Roll it back: its commit raises.
        """
        write = Write(self.scope if scope is None else scope, intent, payload, expected_revision)
        guard = self._guard(connection)
        return guard.driver.call(guard.admit(write))

    @overload
    def transaction(
        self,
        connection: Connection,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> AbstractContextManager[Admission, None]: ...

    @overload
    def transaction(
        self,
        connection: AsyncConnection,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> AbstractAsyncContextManager[Admission, None]: ...

    def transaction(
        self,
        connection: object,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> Any:
        """A block that begins a transaction, calls `admit`, and commits or rolls back at its end.

        Read inside the block what the write depends on. If an earlier read made the driver begin a
        transaction, the block takes that over. It is the only way to change a protected table in
        SQLite.

        If the block ends without an error, its transaction is committed. If an error that was
        caught has aborted it, or it was rolled back inside the block, the end raises `UsageError`.
        """
        write = Write(self.scope if scope is None else scope, intent, payload, expected_revision)
        guard = self._guard(connection)
        return guard.driver.block(guard.transaction(write))

    @overload
    def finish(self, connection: Connection, intent: str, outcome: bytes | str) -> None: ...

    @overload
    def finish(
        self, connection: AsyncConnection, intent: str, outcome: bytes | str
    ) -> Coroutine[Any, Any, None]: ...

    def finish(self, connection: object, intent: str, outcome: bytes | str) -> Any:
        """Stores what a replay of `intent` returns. Call it in the transaction that admitted it."""
        guard = self._guard(connection)
        return guard.driver.call(guard.finish(intent_id(intent), as_bytes("outcome", outcome)))

    @overload
    def advance(self, connection: Connection | ObjectStore) -> bool: ...

    @overload
    def advance(self, connection: AsyncConnection) -> Coroutine[Any, Any, bool]: ...

    def advance(self, connection: object) -> Any:
        """The barrier: raises the fence without a write, so that no earlier holder writes again.

        When it returns, the barrier is committed. If a read made the driver begin a transaction, it
        commits that first. In any other transaction it raises `UsageError`, and changes nothing.
        Returns whether the fence rose.
        """
        if isinstance(connection, ObjectStore):
            return self.objects(connection).advance()
        guard = self._guard(connection)
        return guard.driver.call(guard.advance())

    def objects(self, store: ObjectStore | Path) -> Objects:
        """This scope's objects in a store, or at its URL. The first read raises the barrier."""
        if not isinstance(store, ObjectStore):
            store = self._stores.get(store) or self._stores.setdefault(store, ObjectStore(store))
        return Objects(store, self._lease)

    def _advance_for_read(self, connection: object) -> Any:
        guard = self._guard(connection)
        return guard.driver.call(guard.advance_for_read())

    def __repr__(self) -> str:
        return f"<epochd.Grant of {self.scope!r} at epoch {self.epoch}>"

    def _guard(self, connection: object) -> Guard:
        driver = driver_for(connection)
        return (SqliteGuard if driver.is_sqlite else PostgresGuard)(driver, self._lease)
