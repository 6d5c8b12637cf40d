"""Delivers the cluster's newest trust bundle to PostgreSQL guards, which fetch nothing themselves.

A write needs an import only if the guard lacks its key. Without a delivery, the guard would keep
trusting a retired key for as long as the writers use other keys.

Invariant: a delivery neither fails the transaction that it runs in, nor waits for another importer.
That transaction may still roll back. So a delivery counts only when a later transaction finds that
the guard has the bundle.
"""

from __future__ import annotations

import time
import weakref
from dataclasses import dataclass

from ._calls import log
from ._drivers import Driver
from ._native import Client
from ._transactions import name_of

#: The pause after another importer was in the way, or the connection failed.
_PAUSE_SECONDS_UNDECIDED = 5
#: The pause after a refusal. The guard's owner may add a pin or a privilege at any time.
_PAUSE_SECONDS_REFUSED = 60
#: The pause after a success. A restore of the database may bring an earlier bundle back.
_PAUSE_SECONDS_DELIVERED = 300
#: After this many undecided tries, the delivery is reported.
_UNDECIDED_TRIES_QUIET = 12
#: After this many imports that were rolled back, the delivery is reported.
_ROLLBACKS_QUIET = 4
#: Above this many databases, those whose pause is over are forgotten.
_DATABASES_MAX = 1024

#: The SQLSTATEs of a lock time-out, a serialization failure, a deadlock and read-only mode.
_UNDECIDED = ("55P03", "40001", "40P01", "25006")
#: The SQLSTATE class of the guard's refusals.
_REFUSAL = "ZE"

# A DO block takes no parameters and returns nothing, so a setting carries both. The block is needed
# because it catches the error in the server, where no driver or ORM can notice it.
_STORE = """SELECT pg_catalog.set_config('epochd.bundles', CAST(:chain AS text), true) = '',
    pg_catalog.has_language_privilege('plpgsql', 'USAGE')"""
_IMPORT = """DO $$
DECLARE
    lock_timeout text = pg_catalog.current_setting('lock_timeout');
    outcome text;
BEGIN
    BEGIN
        PERFORM pg_catalog.set_config('lock_timeout', '50ms', true);
        outcome = CASE WHEN {schema}.import_bundles(
            CAST(pg_catalog.current_setting('epochd.bundles') AS jsonb))
            THEN 'imported' ELSE 'known' END;
        PERFORM pg_catalog.set_config('lock_timeout', lock_timeout, true);
    EXCEPTION WHEN OTHERS OR query_canceled THEN
        outcome = SQLSTATE || ' ' || SQLERRM;
    END;
    PERFORM pg_catalog.set_config('epochd.bundles', outcome, true);
END $$"""
_OUTCOME = """SELECT pg_catalog.current_setting('epochd.bundles'),
    CAST(pg_catalog.pg_current_xact_id_if_assigned() AS text)"""


@dataclass
class _Delivery:
    """The state of one chain's delivery to one database."""

    mark: int
    repeat_at: float = 0
    #: Until this time, only a call that commits the import by itself delivers.
    makes_way_until: float = 0
    #: The id of the transaction that has imported the chain.
    importer: str | None = None
    #: How often the chain was imported since the guard was last found to have it.
    imports: int = 0
    undecided_tries: int = 0
    was_reported: bool = False

    def report(self, database: str, cause: str) -> None:
        """Logs, only once, that the guard lacks the chain."""
        if not self.was_reported:
            self.was_reported = True
            log.warning(
                "the guard of the database %s has not taken the cluster's trust bundles, and "
                "may still trust a retired key: %s",
                name_of(database),
                cause,
            )


class Courier:
    """Remembers which databases have which chain. Any thread may call the methods."""

    def __init__(self, schema: str) -> None:
        self._import_sql = _IMPORT.format(schema=schema)
        #: The database (see `TransactionIdentity`) behind each connection or engine. Deliveries are
        #: counted by database, so that a new connection costs none.
        self.databases: weakref.WeakKeyDictionary[object, str] = weakref.WeakKeyDictionary()
        self._deliveries: dict[str, _Delivery] = {}

    def is_due(self, route: object, mark: int | None, *, commits: bool) -> bool:
        """Whether a call should deliver the chain that has this mark to the database at `route`.

        `commits` says whether the call can commit the import by itself.
        """
        if mark is None:
            return False
        last = self._deliveries.get(self.databases.get(route, ""))
        if last is None or last.mark != mark:
            return True
        now = time.monotonic()
        return last.repeat_at <= now and (commits or last.makes_way_until <= now)

    async def deliver(
        self, driver: Driver, database: str, native: Client, mark: int, *, commits: bool
    ) -> str | None:
        """Imports the chain in the open transaction. Returns it if the guard has changed."""
        delivery = self._delivery(database, mark)
        # Pause first, so that concurrent writers do not all deliver.
        delivery.repeat_at = time.monotonic() + _PAUSE_SECONDS_UNDECIDED
        # The newest bundle is usually enough, and the guard would parse every bundle of a chain.
        chain = native.trusted_chain(1)
        outcome, transaction = await self._import(driver, chain)
        if outcome.startswith(_REFUSAL) and (whole := native.trusted_chain(None)) != chain:
            chain = whole
            outcome, transaction = await self._import(driver, chain)
        if outcome == "imported":
            # The pause grows with each import that was rolled back, until it outlasts this writer's
            # transactions. Otherwise such a writer would always be in the way of those that commit.
            pause = _PAUSE_SECONDS_UNDECIDED * ((1 << delivery.imports) - 1)
            delivery.makes_way_until = time.monotonic() + min(pause, _PAUSE_SECONDS_DELIVERED)
            delivery.repeat_at = 0
            if delivery.imports >= _ROLLBACKS_QUIET and not commits:
                delivery.report(database, "the transactions that import them keep rolling back")
            delivery.importer = transaction
            delivery.imports += 1
            return chain
        if outcome == "known":
            if transaction is not None and transaction == delivery.importer:
                delivery.repeat_at = 0
            else:
                delivery.repeat_at = time.monotonic() + _PAUSE_SECONDS_DELIVERED
                delivery.imports = 0
            return None
        if outcome.startswith(_UNDECIDED):
            delivery.undecided_tries += 1
            if delivery.undecided_tries < _UNDECIDED_TRIES_QUIET:
                return None
        else:
            delivery.repeat_at = time.monotonic() + _PAUSE_SECONDS_REFUSED
        delivery.report(database, outcome)
        return None

    def _delivery(self, database: str, mark: int) -> _Delivery:
        last = self._deliveries.get(database)
        if last is not None and last.mark == mark:
            return last
        if len(self._deliveries) >= _DATABASES_MAX:
            now, known = time.monotonic(), self._deliveries.copy()
            self._deliveries = {name: kept for name, kept in known.items() if kept.repeat_at > now}
        delivery = self._deliveries[database] = _Delivery(mark)
        return delivery

    async def _import(self, driver: Driver, chain: str) -> tuple[str, str | None]:
        """Returns "imported", "known" or the error, and the id of the transaction."""
        if await driver.row(_STORE, {"chain": chain}) != (False, True):
            return "this role lacks USAGE on the language plpgsql", None
        await driver.run(self._import_sql)
        row = await driver.row(_OUTCOME)
        assert row is not None
        return row[0], row[1]
