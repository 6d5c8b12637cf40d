"""Calls to the PostgreSQL guard's functions. The database verifies and decides."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

from . import _native
from ._drivers import Row
from ._errors import Error, NotReady, Refused, from_json
from ._guard import Guard
from ._write import Admission, Write

_ADMIT = """admit(CAST(:certificate AS text), CAST(:scope AS text), intent => CAST(:intent AS text),
    expected_revision => CAST(:revision AS bigint), payload_sha256 => CAST(:digest AS bytea))"""
_ADVANCE = "advance(CAST(:certificate AS text), CAST(:scope AS text))"
_NEEDS_BUNDLES = "needs_bundles(CAST(:certificate AS text))"
_FINISH = "finish(CAST(:scope AS text), CAST(:intent AS text), CAST(:outcome AS bytea))"
# JSON goes as text, whatever codec the caller has set for jsonb.
_IMPORT = "import_bundles(CAST(CAST(:chain AS text) AS jsonb))"
_RECORD = "record_refusal(CAST(CAST(:detail AS text) AS jsonb), CAST(:certificate AS text))"

_REFUSED = "the epochd guard refused this transaction, and all of it was rolled back"
_FAIL = f"DO $$ BEGIN RAISE EXCEPTION '{_REFUSED}'; END $$"
# COMMIT runs the query of a held cursor, and this one fails with the text in its message.
_FAIL_AT_COMMIT = (
    f"DECLARE epochd_refused CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('{_REFUSED}')"
)

#: What PostgreSQL's own errors mean for a call to the guard, by SQLSTATE.
_NOT_INSTALLED = "the guard is not installed in schema {schema}; run `epochctl guard install`"
_CAUSES = {
    "3F000": _NOT_INSTALLED + ", or give connect() the guard_schema that it has",
    "42883": _NOT_INSTALLED + ", which also upgrades it",
    "42501": "this role may not use the guard; allow it with `epochctl guard install --writer`",
}


class PostgresGuard(Guard):
    #: The trust bundles, if this call has imported them.
    _chain: str | None = None

    async def _admit(self, write: Write) -> Admission:
        replayed, revision, outcome = await self._present(
            _ADMIT,
            scope=write.scope,
            intent=write.intent,
            revision=write.expected_revision,
            digest=None if write.intent is None else write.digest,
        )
        return Admission(replayed, revision, None if outcome is None else bytes(outcome))

    async def _finish(self, intent: str, outcome: bytes) -> None:
        await self._call(_FINISH, scope=self.lease.arguments.scope, intent=intent, outcome=outcome)

    async def _advance(self) -> bool:
        return bool((await self._present(_ADVANCE, scope=self.lease.arguments.scope))[0])

    async def _before_transaction(self) -> None:
        """Imports a new key now. In the caller's transaction, other importers wait for its end."""
        if self.lease.has_offered_keys:
            return
        self.lease.has_offered_keys = True
        # `admit` meets the same error, and knows what to do about it.
        with suppress(Error):
            async with self.driver.transaction():
                row = await self._call(_NEEDS_BUNDLES, certificate=self.certificate)
                if row is not None and row[0]:
                    await self._import_bundles()

    async def _import_bundles(self) -> None:
        chain = await self.driver.result(self.lease.cluster.fetch_chain())
        await self._call(_IMPORT, chain=chain)
        self._chain = chain

    async def _present(self, function: str, **values: Any) -> Row:
        """Calls a function that takes the certificate: in one round trip, if its key is known."""
        is_known = f"AND NOT {self.lease.cluster.schema}.{_NEEDS_BUNDLES}"
        row = await self._call(function, is_known, certificate=self.certificate, **values)
        if row is None:
            await self._import_bundles()
            row = await self._call(function, is_known, certificate=self.certificate, **values)
        if row is None:
            await self._renew_certificate()
            row = await self._call(function, certificate=self.certificate, **values)
        assert row is not None
        return row

    async def _call(self, function: str, condition: str = "", **values: Any) -> Row | None:
        schema = self.lease.cluster.schema
        version = f"{schema}.require_version({_native.POSTGRES_VERSION})"
        try:
            return await self.driver.row(
                f"SELECT * FROM {schema}.{function} WHERE {version} {condition}", values
            )
        except Exception as error:
            state, detail = _diagnose(error)
            if state.startswith("ZE") and detail:
                # The driver's error adds nothing, and may show the certificate.
                raise from_json(detail) from None
            if state in _CAUSES:
                message = _CAUSES[state].format(schema=schema)
                raise NotReady(message, {"reason": "NOT_READY"}) from error
            raise

    async def _roll_back(self) -> None:
        # With AND CHAIN the driver never sees the connection outside of a transaction.
        await self.driver.run("ROLLBACK AND CHAIN")

    async def _record(self, refusal: Refused) -> None:
        await self.driver.run("SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
        if self._chain is not None:
            # The import was rolled back too.
            await self._call(_IMPORT, chain=self._chain)
        await self._call(_RECORD, detail=json.dumps(refusal.detail), certificate=self.certificate)
        await self.driver.run("COMMIT AND CHAIN")

    async def _restore_savepoints(self, savepoints: list[str]) -> None:
        """The transaction stays failed, as after any SQL error.

        A rollback to a savepoint mends that, and the caller would believe that its earlier work
        is still there. So the commit fails too.
        """
        if savepoints:
            await self.driver.run(_FAIL_AT_COMMIT)
        for name in savepoints:
            await self.driver.run(f"SAVEPOINT {name}")
        with suppress(Exception):
            await self.driver.run(_FAIL)


def _diagnose(error: BaseException) -> tuple[str, str | None]:
    """The SQLSTATE and the DETAIL of a driver's error, also of one that SQLAlchemy has wrapped."""
    while error.__cause__ is not None and type(error).__module__.startswith("sqlalchemy"):
        error = error.__cause__
    diagnostics = getattr(error, "diag", None)
    if diagnostics is not None:
        return diagnostics.sqlstate or "", diagnostics.message_detail
    return getattr(error, "sqlstate", None) or "", getattr(error, "detail", None)
