"""Bounds a wait in PostgreSQL for a fence that another transaction of the same grant has locked.

If that transaction waits for the caller in turn, as for a thread's result, PostgreSQL sees no
deadlock, and keepalives hold the scope for good. The only sign is that it sends nothing. The wait
itself stays in the server, which serves waiters in order and finds real deadlocks.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable
from typing import Callable

from ._drivers import Driver, Row, diagnose
from ._errors import UsageError
from ._lease import Lease
from ._transactions import Admitted, TransactionIdentity

#: How long a transaction may be idle while a call waits that was started inside it.
_IDLE_SECONDS_AROUND = 10.0
#: The same for any other call, which more likely just runs beside it.
_IDLE_SECONDS_BESIDE = 30.0

_QUERY_CANCELED = "57014"
_SET_TIMEOUT = "SELECT pg_catalog.set_config('statement_timeout', CAST(:ms AS text), true)"
_HAS_TIMEOUT = "SELECT pg_catalog.current_setting('statement_timeout') <> '0'"
_IDLE_SECONDS = """SELECT CASE WHEN state = 'active' THEN 0
    ELSE pg_catalog.date_part('epoch', pg_catalog.clock_timestamp() - state_change) END
    FROM pg_catalog.pg_stat_activity WHERE pid = CAST(:backend AS integer)"""


async def wait_for_fence(
    driver: Driver, lease: Lease, identity: TransactionIdentity, lock: Callable[[], Awaitable[Row]]
) -> Row:
    """Runs `lock` until it returns. Each attempt that times out is rolled back."""
    idle_seconds = 0.0
    while (holder := lease.transactions.blocker_of(identity)) is not None:
        limit = _IDLE_SECONDS_AROUND if holder.encloses_caller() else _IDLE_SECONDS_BESIDE
        if idle_seconds >= limit:
            raise UsageError(
                f"a transaction that has admitted {lease.arguments.scope!r} on another connection "
                f"has sent nothing for {limit:g} s; if it waits for this call, this call would "
                "wait for it forever, so write on that transaction's connection, or end it first"
            )
        if (row := await _try_lock(driver, lock, limit - idle_seconds)) is not None:
            return row
        idle_seconds = await _idle_seconds(driver, holder)
    return await lock()


async def _try_lock(
    driver: Driver, lock: Callable[[], Awaitable[Row]], seconds: float
) -> Row | None:
    """None after a time-out. A `statement_timeout` of the caller's own takes its place."""
    if await driver.row(_HAS_TIMEOUT) == (True,):
        return await lock()
    await driver.run("SAVEPOINT epochd_wait")
    # Not less than a second, in which the statements that wait for nothing must succeed.
    seconds = math.ceil(seconds)
    await driver.row(_SET_TIMEOUT, {"ms": str(seconds * 1000)})
    started = time.monotonic()
    try:
        row = await lock()
    except Exception as error:
        # A cancellation has the same SQLSTATE. The margin is for the drift of the server's clock.
        if diagnose(error)[0] != _QUERY_CANCELED or time.monotonic() - started < 0.99 * seconds:
            raise
        row = None
        await driver.run("ROLLBACK TO epochd_wait")
    await driver.row(_SET_TIMEOUT, {"ms": "0"})
    await driver.run("RELEASE epochd_wait")
    return row


async def _idle_seconds(driver: Driver, holder: Admitted) -> float:
    """A transaction whose activity the server hides, as that of another role, counts as idle."""
    assert holder.identity is not None
    await driver.run("SELECT pg_catalog.pg_stat_clear_snapshot()")
    row = await driver.row(_IDLE_SECONDS, {"backend": holder.identity.backend})
    if row is None or not holder.is_open():
        return 0
    return math.inf if row[0] is None else float(row[0])
