"""Calls to the PostgreSQL guard's functions. The database verifies and decides."""

from __future__ import annotations

import json
from typing import Any

from ._drivers import Driver, Row, diagnose, is_aborted
from ._drivers.base import MARK
from ._drivers.errors import TRANSACTION_FAILED
from ._errors import (
    ABORTED,
    Error,
    GrantLost,
    NotReady,
    Refused,
    Unavailable,
    UsageError,
    from_json,
    upgrade_step,
)
from ._fence_wait import unblocked, unnested, wait_for_fence
from ._guard import REFUSED, ROLLED_BACK, Guard, KeysImported
from ._transactions import TransactionIdentity, name_of
from ._write import Admission, Write

#: The lowest version of the guard that these calls work with: that of epochd 0.2.0.
VERSION = 21
#: The most times that `_remedy` may run for one call. This allows for one import of keys, one fresh
#: certificate, and three answers to a challenge. Three answers are allowed because the challenge
#: can change before it is answered.
_REMEDIES_MAX = 5

CERTIFICATE = "CAST(:certificate AS text)"
ADMIT = f"""({CERTIFICATE}, CAST(:scope AS text), intent => CAST(:intent AS text),
    expected_revision => CAST(:revision AS bigint), payload_sha256 => CAST(:digest AS bytea))"""
_ADVANCE = f"({CERTIFICATE}, CAST(:scope AS text))"
_NEEDS_BUNDLES = f"needs_bundles({CERTIFICATE})"
_CHALLENGE = f"challenge({CERTIFICATE}, CAST(:scope AS text))"
_IS_VERIFIED = f"is_verified({CERTIFICATE}, CAST(:scope AS text))"
_FINISH = "finish(CAST(:scope AS text), CAST(:intent AS text), CAST(:outcome AS bytea))"
# JSON is sent as text, so that the application's codec for jsonb does not matter.
_IMPORT = "import_bundles(CAST(CAST(:chain AS text) AS jsonb))"
_RECORD = f"record_refusal(CAST(CAST(:detail AS text) AS jsonb), {CERTIFICATE})"

_IDENTITY = """pg_catalog.concat(pg_catalog.current_database(), ' ',
    CAST(pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time()) AS numeric)),
    pg_catalog.pg_backend_pid()"""
#: Stores the certificate in a transaction-local setting.
STORE_CERTIFICATE = f"SELECT pg_catalog.set_config('epochd.certificate', {CERTIFICATE}, true) = ''"
# The same round trip finds out the transaction's identity. It must not call the guard: if a
# statement fails, the server logs its text, which with psycopg2 has the certificate.
_SET_CERTIFICATE = f"{STORE_CERTIFICATE}, {_IDENTITY}"
CERTIFICATE_AS_SET = "pg_catalog.current_setting('epochd.certificate')"
#: The current transaction's id. An admitted transaction always has one, because it has locked the
#: fence's row.
_TRANSACTION_ID = "CAST(pg_catalog.pg_current_xact_id_if_assigned() AS text)"
_SET_MARK = f"pg_catalog.set_config('{MARK}', 'on', true) = 'on'"
# Whether the transaction `:id` has committed. A session inside a test's outer transaction never
# really commits, so the id also counts if it is still the current one.
_HAS_COMMITTED = f"""pg_catalog.pg_xact_status(CAST(CAST(:id AS text) AS xid8)) = 'committed'
    OR {_TRANSACTION_ID} = CAST(:id AS text)"""

# Makes the transaction's COMMIT raise. Aborting the transaction would not work, because its COMMIT
# reports no error. But a COMMIT runs the query of a WITH HOLD cursor, and this query fails with
# `REFUSED` in its message.
_FAIL_AT_COMMIT = (
    f"DECLARE epochd_refused CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('{REFUSED}')"
)
_HAS_WRITTEN = """SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL
    OR EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE name = 'epochd_refused')"""

# Whether a database is one that had a barrier under another identity. That is so if the server has
# restarted since the grant, or if it is a standby that has the barrier's fence. An epoch is a time,
# in 1/1024 ms.
_HAD_BARRIER = """SELECT pg_catalog.pg_postmaster_start_time()
        > pg_catalog.to_timestamp(CAST(:epoch AS bigint) / 1024000.0)
    OR EXISTS (SELECT FROM {schema}.fences
        WHERE scope = CAST(:scope AS text) AND epoch >= CAST(:epoch AS bigint))"""

#: The end of the error for a guard that has another version, or lacks a function.
_NEEDS_VERSION = (
    "this package needs the guard of epochd 0.2.0 or later "
    f"{upgrade_step('Stop a cluster older than 0.2.0')}"
)
#: The messages of `NotReady`. The SQLSTATE of the failed call to the guard selects the message.
CAUSES = {
    "3F000": (
        "the guard is not installed in schema {schema}; run `epochctl guard install`, or give "
        "connect() the guard_schema that it has"
    ),
    "42883": (
        "the guard in schema {schema} is missing, or lacks a function; run `epochctl guard "
        f"install`; {_NEEDS_VERSION}"
    ),
    "42501": "this role may not use the guard; allow it with `epochctl guard install --writer`",
}


class _Secret(str):
    """A certificate that hides its repr, which SQLAlchemy prints in its errors and its log."""

    def __repr__(self) -> str:
        return "<certificate>"


def admit_values(write: Write) -> dict[str, Any]:
    """Returns the parameters of `ADMIT`, except for the certificate."""
    return {
        "scope": write.scope,
        "intent": write.intent,
        "revision": write.expected_revision,
        "digest": None if write.intent is None else write.digest,
    }


class PostgresGuard(Guard):
    #: The trust bundles, if this call has imported them.
    _chain: str | None = None
    #: The trust bundles that the courier has imported in the open transaction.
    _delivered: str | None = None
    _has_renewed = False
    #: If the cluster was asked to answer the guard's challenge and that request failed, this is the
    #: error.
    _unanswered: Error | None = None
    #: Whether the next statement may have to wait for the previous holder's transaction.
    _may_wait = False
    #: The certificate that `_set_certificate` has stored in the open transaction.
    _set: str | None = None
    #: The result of the last `_set_certificate`.
    _found: TransactionIdentity | None = None
    #: The id of the transaction that this call has admitted.
    _transaction_id: str | None = None
    #: Whether the admission also sets `MARK`.
    _marks = False

    async def _admit(self, write: Write) -> Admission:
        self._marks = self._is_block and self.driver.can_mark()
        self._set = self._found = None
        if write.needs_barrier and not self.lease.waives_barriers:
            await self._require_barrier()
        replayed, revision, outcome = await self._present("admit", ADMIT, **admit_values(write))
        return Admission(replayed, revision, None if outcome is None else bytes(outcome))

    async def _require_barrier(self) -> None:
        """Raises unless this database has had a barrier. That usually takes no query of its own."""
        lease, route = self.lease, await self.driver.route()
        databases = lease.cluster.courier.databases
        if databases.get(route) in lease.fenced_databases:
            return
        database = (await self._set_certificate()).database
        if database in lease.fenced_databases:
            return
        if name_of(database) not in map(name_of, lease.fenced_databases.copy()):
            raise self._no_barrier()
        values = {"scope": lease.arguments.scope, "epoch": lease.first_epoch}
        if await self._row(_HAD_BARRIER.format(schema=lease.cluster.schema), values) != (True,):
            raise self._no_barrier()
        lease.fenced_databases.add(database)

    async def _begin_try(self) -> None:
        await self.driver.run("SAVEPOINT epochd_try")

    async def _end_try(self, *, is_refused: bool) -> None:
        if is_refused:
            await self.driver.run("ROLLBACK TO epochd_try")
            # The rollback has undone any import of keys.
            self._chain = self._delivered = None
        await self.driver.run("RELEASE epochd_try")

    async def _finish(self, intent: str, outcome: bytes) -> None:
        await self._call(_FINISH, scope=self.lease.arguments.scope, intent=intent, outcome=outcome)

    async def _advance(self) -> bool:
        self._set = self._found = None
        return bool((await self._present("advance", _ADVANCE, scope=self.lease.arguments.scope))[0])

    async def _is_intact(self) -> bool:
        """Unless the mark is still set, compares transaction ids.

        A driver's status cannot tell this transaction from the next.
        """
        if self._marks and self.driver.is_marked():
            return True
        is_open = await self.driver.in_transaction()
        if not is_open and not await self.driver.runs_without_begin():
            return False
        try:
            await self.driver.flush()
            current = await self.driver.row(f"SELECT {_TRANSACTION_ID}")
        except Exception as error:
            if is_aborted(error):
                raise UsageError(ABORTED) from None
            raise
        if current == (self._transaction_id,):
            return True
        if not await self._has_committed():
            raise UsageError(ROLLED_BACK)
        if is_open and current == (None,) and not await self.driver.runs_without_begin():
            # The application committed inside the block, and has only read since.
            return False
        raise UsageError(
            "the transaction has ended with a commit inside its block: what came before is stored, "
            "and what came after was not admitted; leave the commit to transaction()"
        )

    async def _require_committed(self) -> None:
        async with self.driver.transaction():
            if not await self._has_committed():
                raise UsageError(ROLLED_BACK)

    async def _has_committed(self) -> bool:
        values = {"id": self._transaction_id}
        return await self.driver.row(f"SELECT {_HAS_COMMITTED}", values) == (True,)

    async def _import_bundles(self) -> None:
        chain = await self.driver.result(self.lease.cluster.fetch_chain())
        await self._call(_IMPORT, chain=chain)
        self._chain = chain
        if self._may_begin_again:
            raise KeysImported

    async def _deliver_bundles(self, route: object) -> None:
        """Gives the guard the cluster's newest trust bundle, even if the write needs none."""
        cluster, courier = self.lease.cluster, self.lease.cluster.courier
        if (mark := await cluster.follow_chain(self.driver.result)) is None:
            return
        commits = self._may_begin_again
        if not courier.is_due(route, mark, commits=commits):
            return
        database = courier.databases[route]
        chain = await courier.deliver(self.driver, database, cluster.native, mark, commits=commits)
        if chain is not None and commits:
            raise KeysImported
        self._delivered = chain

    async def _present(self, name: str, arguments: str, **values: Any) -> Row:
        """Calls the guard's function `name` (admit or advance) with the certificate.

        This usually takes one round trip. It takes two if the client has not used this connection
        or engine before, or if the grant has so far been used only on other connections or engines.
        A new trust bundle, a challenge or a wait for the fence takes more.
        """
        route = await self.driver.route()
        if route not in self.lease.cluster.courier.databases:
            await self._set_certificate()
        await self._deliver_bundles(route)
        answer = await self._call_at_once(f"{name}_at_once{arguments}", values)
        answer = answer or await self._call_in_turn(route, name + arguments, values)
        *row, self._transaction_id, database, backend = answer
        self.identity = TransactionIdentity(database, backend)
        self.database = self.lease.cluster.courier.databases[route] = database
        self.lease.routes.add(route)
        return tuple(row)

    async def _call_at_once(self, function: str, values: dict[str, Any]) -> Row | None:
        """Tries the guard's non-waiting function, if this is the grant's first call.

        Returns None if the call needs keys, a challenge's answer or a wait, or would be refused.
        """
        if self.lease.routes:
            return None
        # If the certificate is stored in the transaction already, do not send it again.
        self._may_wait = self._found is not None
        return await self._call(function, **values)

    async def _call_in_turn(self, route: object, function: str, values: dict[str, Any]) -> Row:
        """Calls the guard's function, and waits for the fence's lock if necessary."""
        others = self.lease.transactions.apart_from(await self.driver.connection_id())
        may_wait_for_itself = self.lease.earlier.any_open() or others.any_open()
        self._may_wait = route not in self.lease.routes or may_wait_for_itself
        if not self._may_wait:
            return await self._call_when_ready(function, values)
        identity = self._found or await self._set_certificate()

        async def lock() -> Row:
            try:
                return await self._call_when_ready(function, values)
            except Exception as error:
                if not isinstance(error, (Error, KeysImported)):
                    # The rollback before the next try undoes the stored certificate and the import
                    # of keys.
                    self._set = self._chain = None
                raise

        await self.driver.result(unblocked(self.lease, identity))
        await self.driver.result(unnested(self.lease, others.callers_blocks(), identity))
        return await wait_for_fence(self.driver, self.lease, identity, lock)

    async def _call_when_ready(self, function: str, values: dict[str, Any]) -> Row:
        """Calls the guard's function, after importing keys or answering a challenge if needed.

        A refusal would abort the application's transaction. So as long as `_remedy` may still help,
        the function runs only if the guard knows the certificate's key and has no challenge for it.
        """
        schema = self.lease.cluster.schema
        challenge = f"{schema}.{_CHALLENGE}"
        needs_bundles = f"{schema}.{_NEEDS_BUNDLES}"
        is_verified = f"{schema}.{_IS_VERIFIED}"
        is_ready = f"AND ({is_verified} OR NOT {needs_bundles} AND {challenge} IS NULL)"
        for _ in range(_REMEDIES_MAX):
            if (row := await self._call(function, is_ready, **values)) is not None:
                return row
            self._may_wait = True
            needs = await self._query(f"SELECT {needs_bundles}, {challenge}", values)
            assert needs is not None
            if not await self._remedy(*needs):
                break
        # Call the function unconditionally, even for a lost grant, so that the guard's refusal is
        # recorded.
        row = await self._call(function, **values)
        if isinstance(self._unanswered, GrantLost):
            raise self._unanswered
        assert row is not None
        return row

    async def _remedy(self, needs_bundles: bool, challenge: str | None) -> bool:
        """Answers a challenge, imports keys or renews the certificate. Returns whether to retry."""
        if challenge is not None and self._unanswered is None:
            try:
                self.certificate = await self.driver.result(self.lease.answer(challenge))
            except Error as error:
                self._unanswered = error
                return needs_bundles and not error.retryable
        elif needs_bundles and self._chain is None:
            await self._import_bundles()
        elif needs_bundles and not self._has_renewed:
            self._has_renewed = True
            await self._renew_certificate()
        elif needs_bundles or challenge is not None:
            return False
        return True

    async def _call(self, function: str, condition: str = "", **values: Any) -> Row | None:
        schema = self.lease.cluster.schema
        version = f"{schema}.require_version({VERSION})"
        columns = f"*, {_TRANSACTION_ID}, {_IDENTITY}"
        if self._marks and function.startswith("admit"):
            condition += f" AND {_SET_MARK}"
        sql = f"SELECT {columns} FROM {schema}.{function} WHERE {version} {condition}"
        return await self._query(sql, values)

    async def _query(self, sql: str, values: dict[str, Any]) -> Row | None:
        """Runs a query, and keeps the certificate out of the server's log.

        The server logs the parameters of a slow statement, and the text of a failed one. If the
        query may wait, or the driver puts parameters into the text, the certificate is sent first
        in a separate, quick statement.
        """
        if CERTIFICATE in sql and (self._may_wait or await self.driver.interpolator() is not None):
            if self._set != self.certificate:
                await self._set_certificate()
            sql = sql.replace(CERTIFICATE, CERTIFICATE_AS_SET)
        return await self._row(sql, {**values, "certificate": _Secret(self.certificate)})

    async def _row(self, sql: str, values: dict[str, Any]) -> Row | None:
        try:
            used = {name: value for name, value in values.items() if f"(:{name} " in sql}
            return await self.driver.row(sql, used)
        except Exception as error:
            state, detail = diagnose(error)
            if state.startswith("ZE") and detail:
                # The guard's DETAIL has all the information, so the driver's error is dropped.
                raise self._explained(from_json(detail)) from None
            if state in CAUSES:
                message = CAUSES[state].format(schema=self.lease.cluster.schema)
                raise NotReady(message, {"reason": "NOT_READY"}) from error
            raise

    async def _set_certificate(self) -> TransactionIdentity:
        """Stores the certificate in the open transaction, and returns that one's identity."""
        connection = await self.driver.interpolator()
        # Leave the certificate out if the transaction is aborted. The statement will then fail, and
        # the server will log its text.
        fails = connection is not None and connection.info.transaction_status == TRANSACTION_FAILED
        certificate = _Secret("" if fails else self.certificate)
        row = await self._row(_SET_CERTIFICATE, {"certificate": certificate})
        assert row is not None
        _, database, backend = row
        self.lease.cluster.courier.databases[await self.driver.route()] = database
        self.driver.learn_backend(backend)
        self._set = self.certificate
        self._found = TransactionIdentity(database, backend)
        return self._found

    def _explained(self, error: Error) -> Error:
        """Returns the error to raise for a refusal.

        If the guard refused because its challenge was not answered, the returned error says why
        there was no answer.
        """
        if isinstance(error, NotReady) and error.detail.get("check") == "version":
            return NotReady(f"{error}; {_NEEDS_VERSION}", error.detail)
        if isinstance(error, GrantLost) or not error.detail.get("challenge"):
            return error
        if self._unanswered is not None and not self._unanswered.retryable:
            return self._unanswered
        cause = self._unanswered or "its challenge kept changing"
        return Unavailable(
            "the database was restarted, restored or promoted, and needs the cluster's word that "
            f"this grant is current: {cause}; roll back, and try the transaction again",
            error.detail,
        )

    async def _roll_back(self) -> None:
        # AND CHAIN begins the next transaction at once, so the driver does not notice the rollback.
        await self.driver.run("ROLLBACK AND CHAIN")
        self._set = None

    async def _record(self, refusal: Refused) -> None:
        # If psycopg had prepared statements, it has deallocated them after the rollback. That took
        # a snapshot, after which the isolation level cannot change.
        await self._roll_back()
        await self.driver.run("SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
        self._may_wait = True
        if (chain := self._chain or self._delivered) is not None:
            # The rollback has also undone the import of keys, so repeat it.
            await self._call(_IMPORT, chain=chain)
        await self._call(_RECORD, detail=json.dumps(refusal.detail))
        await self.driver.run("COMMIT AND CHAIN")

    async def _fail_at_commit(self) -> None:
        await self.driver.run(_FAIL_AT_COMMIT)

    @staticmethod
    async def has_written(driver: Driver) -> bool:
        return await driver.row(_HAS_WRITTEN) != (False,)
