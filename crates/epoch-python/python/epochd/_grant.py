"""`Grant`: a held scope, and the methods that write under it."""

from __future__ import annotations

import re
from collections.abc import Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, overload

from . import _settings
from ._blocking import awaited, blocking, result
from ._drivers import AsyncConnection, Connection, Statement, driver_for
from ._errors import GrantLost, UsageError
from ._guard import Guard
from ._guard_execute import execute
from ._guard_postgres import PostgresGuard
from ._guard_sqlite import SqliteGuard
from ._intents import require_stable, task_intent
from ._lease import Lease
from ._objects.granted import Objects
from ._objects.store import ObjectStore
from ._records import GrantRecords
from ._settings import Duration, Path
from ._write import Admission, Executed, Write, as_bytes, intent_id

#: A challenge becomes an audience of the certificate. If any text passed, a service could get a
#: certificate that is meant for another service.
_CHALLENGE = re.compile(r"epochd-challenge:[A-Za-z0-9_-]{1,64}")


class Lost:
    """Tells whether a grant is lost or released. Use it as a bool, or as a threading.Event."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    def is_set(self) -> bool:
        return self._lease.loss() is not None

    def wait(self, timeout: Duration | None = None) -> bool:
        """Blocks until the grant is lost, at most for `timeout`. Returns whether it is lost."""
        limit = None if timeout is None else _settings.seconds("timeout", timeout)
        return self.is_set() or self._lease.state.over.wait(limit) or self.is_set()

    def __bool__(self) -> bool:
        return self.is_set()

    def __repr__(self) -> str:
        return f"<epochd.Lost {self.is_set()}>"


class Grant(GrantRecords):
    """A scope that this worker holds: the `g` of `with client.grant(...) as g`.

    The methods that take a connection accept psycopg 3, psycopg2, asyncpg, sqlite3, Django and
    SQLAlchemy. With an async connection, await them.
    """

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self._stores: dict[Path, ObjectStore] = {}
        step = lease.arguments.step
        #: The name of the held scope.
        self.scope: str = lease.arguments.scope
        #: The incarnation that issued the epoch. It changes when a backup is restored.
        self.incarnation: str = lease.rank()[0]
        #: This worker's name.
        self.holder: str = lease.holder()
        #: The task, or None for a grant without one. In a step it is `<run_id>/<step>`.
        self.task: str | None = lease.task
        #: The attempt's number, or None if the job system gives none.
        self.attempt: int | None = (step or lease.arguments).attempt
        #: The position of the step that has resumed the grant, or None for a new grant.
        self.step: int | None = step.number if step else None
        #: True once the grant is lost or released.
        self.lost: Lost = Lost(lease)

    @property
    def epoch(self) -> int:
        """The fencing token: higher than that of every earlier grant of the scope.

        It can rise while a step runs beside others, so build no intent id from it.
        """
        return self._lease.rank()[1] if self._lease.is_step else self._lease.first_epoch

    @property
    def run_id(self) -> str:
        """Identifies the grant, and is the same in all steps that resume it."""
        return self._lease.run_id()

    @property
    def certificate(self) -> str:
        """The signed proof of this grant. It is renewed in the background: read it for each use."""
        return self._lease.certificate()

    async def _certify(self, challenge: str | None = None) -> str:
        """Returns a fresh certificate from the cluster, for a service that writes on your behalf.

        After its database's crash, restore or failover, the guard refuses `certificate` with
        `NOT_READY` (SQLSTATE ZE008). Let the service return the `challenge` of that error's DETAIL,
        and pass it here: the guard accepts the result at once. After that write has committed,
        `certificate` works again.

        Without a challenge, the result also becomes `certificate`. The guard accepts it only if it
        was issued after the guard's cutoff.
        """
        is_challenge = isinstance(challenge, str) and _CHALLENGE.fullmatch(challenge)
        if challenge is not None and not is_challenge:
            raise UsageError(
                "challenge is not a guard's challenge, which begins with 'epochd-challenge:'; give "
                "the field `challenge` of the JSON in the SQL error's DETAIL"
            )
        lease = self._lease
        lease.check()
        try:
            return await result(lease.certify() if challenge is None else lease.answer(challenge))
        except GrantLost as lost:
            lease.lose(lost)
            raise

    certify, acertify = blocking(_certify), awaited(_certify)

    @property
    def committed(self) -> int:
        """How many `transaction` blocks and `execute` calls have committed in the grant's block."""
        return self._lease.commits.stored

    @property
    def in_doubt(self) -> int:
        """How many transactions may or may not be stored. See `GrantLost.in_doubt`."""
        return self._lease.commits.in_doubt

    def check(self) -> None:
        """Raises `GrantLost` if the grant is lost. It makes no call to the cluster."""
        self._lease.check()

    def progress(self) -> None:
        """Reports progress. A grant with a `stall_limit` is renewed only while this is called."""
        self._lease.progress()

    def detach(self) -> str:
        """Leaves the scope held after this block, and returns the handle for `Client.resume`.

        The next step must resume the grant within its `ttl`, and the last one passes the handle to
        `Client.release`. If this block raises, it releases the scope after all. A grant with a
        `stall_limit` or a `proof`, or from `grant_all`, cannot be detached. The grant or its client
        must give `barriers`.

        Pass the handle on after this block. A resume that comes earlier succeeds too, but this
        block then raises `GrantLost`.
        """
        return self._lease.detach()

    def task_intent(self, step: str = "") -> str:
        """Returns an intent id that all attempts of the task share, so a retry repeats no effect.

        In a resumed step, the task is that step. Give each further effect its own name as `step`:
        a second write to a database with the same id raises `IntentReused`. If attempts can write
        different content, pass no `payload` with this intent, or the retry gets `IntentReused` too.
        """
        if self._lease.has_unstable_task:
            raise UsageError(
                "a local activity runs again as a new step after its worker's crash, so it has no "
                "task intent; use an ordinary activity, or name the intent after a business key"
            )
        return task_intent(self._lease, step)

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
        """Checks this grant with the guard inside your open transaction. Admit before you read.

        No other holder can change what the transaction reads after this call, until the transaction
        ends. The scope is kept until then, even if the grant's block ends first. A SQLAlchemy
        session's objects are reloaded, apart from their pending changes.

        `intent` names the action, so that a retry is a replay and has no second effect. `payload`
        is what the action writes; only its hash is sent. `expected_revision` is the revision that
        the change is based on. If you derive the scope from the data that you change, pass it as
        `scope`, and the guard checks that the grant matches it.

        A refusal raises a subclass of `Refused`, and a lost grant raises `GrantLost`. The whole
        transaction is then undone, savepoints included. Roll it back, because its commit raises.
        Exception: with plain sqlite3 and without `PRAGMA foreign_keys`, that commit succeeds, and
        stores only what followed the refusal.

        In autocommit mode, begin a transaction first. The commit is yours, and drivers report the
        commit of an aborted transaction as a success. So prefer `transaction`. If you catch a
        database error after `admit`, this package detects the abort only in some cases:

        - psycopg 3: the commit raises, or the end of the grant's block if that comes first. A
          `db.transaction()` block inside an `except` clause raises nothing.
        - psycopg2: the end of the grant's block raises if the transaction is still open. The commit
          raises nothing.
        - asyncpg: the end of the grant's block raises, except after an error of a cursor, a
          prepared statement or `COPY`.
        - SQLAlchemy: the commit raises. After a failed flush, the end of a grant's block inside
          `session.begin()` raises, but the rollback of `with session.begin()` does not.
        - Django: its driver decides. The rollback of `atomic()` after a failed save raises nothing.
        """
        write = self._write_of(scope, intent, payload, expected_revision)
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
        """Returns a block that begins a transaction, calls `admit`, and commits or rolls back.

        Read inside the block whatever the write depends on. If an earlier read made the driver
        begin a transaction, the block continues that transaction. If you began the open
        transaction, or it has changes, this raises `UsageError` and leaves it as it is. With
        sqlite3's `autocommit=False`, the block commits whatever the open transaction holds. In
        SQLite, this block is the only way to change a protected table.

        If the block ends without an error, its transaction is committed, with these exceptions:

        - If a caught error has aborted the transaction, or you rolled it back inside the block, the
          end raises `UsageError`. To continue after an error, run the statement in a savepoint, and
          catch the error outside it. SQLite also continues after an error that undoes only its
          statement.
        - Django's `set_rollback(True)` and `psycopg.Rollback` roll back without an error.
        - If you commit inside the block, the earlier writes are stored. The end raises `UsageError`
          if a write may have followed, and always on SQLite.

        A loss of the grant does not interrupt the COMMIT, unless that takes over 5 s more. Your own
        cancellation does, and so can a time-out or a lost connection. The transaction may then be
        stored or not, and counts in `in_doubt`. With an `intent`, you can safely repeat it.
        """
        write = self._write_of(scope, intent, payload, expected_revision)
        guard = self._guard(connection)
        return guard.driver.block(guard.transaction(write))

    @overload
    def execute(
        self,
        connection: Connection,
        sql: Any,
        params: Any = None,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> Executed: ...

    @overload
    def execute(
        self,
        connection: AsyncConnection,
        sql: Any,
        params: Any = None,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> Coroutine[Any, Any, Executed]: ...

    def execute(
        self,
        connection: object,
        sql: Any,
        params: Any = None,
        *,
        intent: str | None = None,
        payload: bytes | str | None = None,
        expected_revision: int | None = None,
        scope: str | None = None,
    ) -> Any:
        """Admits, runs one statement and commits, like a `transaction` block around the statement.

        `sql` and `params` are as the connection's own `execute` takes them. asyncpg takes a list of
        parameters, and SQLAlchemy also takes text. On a replay, the statement does not run.

        Without a `payload`, the statement and its parameters are the payload, so another statement
        under the same `intent` raises `IntentReused`. An id of `task_intent` gets no such payload.
        With a `payload`, a retry may have other parameters, but in one grant no other statement.

        On an idle psycopg 3 connection this usually takes one round trip. There, the statement and
        its COMMIT are sent together, so a time-out on the client, a cancellation or a lost
        connection leaves the write in doubt. It is never sent again. With an `intent`, you can
        safely repeat it.
        """
        write = self._write_of(scope, intent, payload, expected_revision)
        guard = self._guard(connection)
        return guard.driver.call(execute(guard, write, Statement(sql, params)))

    @overload
    def finish(self, connection: Connection, intent: str, outcome: bytes | str) -> None: ...

    @overload
    def finish(
        self, connection: AsyncConnection, intent: str, outcome: bytes | str
    ) -> Coroutine[Any, Any, None]: ...

    def finish(self, connection: object, intent: str, outcome: bytes | str) -> Any:
        """Stores the outcome that replays of `intent` return.

        Call it in the intent's transaction.
        """
        guard = self._guard(connection)
        return guard.driver.call(guard.finish(intent_id(intent), as_bytes("outcome", outcome)))

    @overload
    def advance(self, connection: Connection | ObjectStore) -> bool: ...

    @overload
    def advance(self, connection: AsyncConnection) -> Coroutine[Any, Any, bool]: ...

    def advance(self, connection: object) -> Any:
        """Performs a barrier: raises the fence without a write, to shut out all earlier holders.

        When this returns, the barrier is committed. If a read made the driver begin a transaction,
        that transaction is committed first. In any other open transaction, this raises `UsageError`
        and changes nothing. Returns whether the fence rose.
        """
        if isinstance(connection, ObjectStore):
            return self.objects(connection).advance()
        guard = self._guard(connection)
        return guard.driver.call(guard.advance())

    def objects(self, store: ObjectStore | Path) -> Objects:
        """Returns this scope's objects in a store or at a URL. The first read raises a barrier."""
        if not isinstance(store, ObjectStore):
            store = self._stores.get(store) or self._stores.setdefault(store, ObjectStore(store))
        return Objects(store, self._lease)

    def _advance_for_read(self, connection: object) -> Any:
        guard = self._guard(connection)
        return guard.driver.call(guard.advance_for_read())

    def _admit_after_read_barriers(self, connection: object, scope: str) -> Any:
        """Like `admit`, for a caller whose every read follows `_advance_for_read`."""
        guard = self._guard(connection)
        write = Write(self._scope_of(scope), None, None, None, needs_barrier=False)
        return guard.driver.call(guard.admit(write))

    def __repr__(self) -> str:
        return f"<epochd.Grant of {self.scope!r} at epoch {self.epoch}>"

    def _write_of(
        self,
        scope: str | None,
        intent: str | None,
        payload: bytes | str | None,
        expected_revision: int | None,
    ) -> Write:
        require_stable(self._lease, intent)
        return Write(self._scope_of(scope), intent, payload, expected_revision)

    def _scope_of(self, scope: str | None) -> str:
        return self.scope if scope is None else _settings.scope(scope)

    def _guard(self, connection: object) -> Guard:
        driver = driver_for(connection)
        return (SqliteGuard if driver.is_sqlite else PostgresGuard)(driver, self._lease)
