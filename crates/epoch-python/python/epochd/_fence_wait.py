"""Bounds a wait for a fence that another transaction of the same grant has locked.

The code that runs that transaction may in turn be waiting for the caller, for example for the
result of the caller's thread. The database cannot see such a deadlock, and keepalives would hold
the scope forever.

`unblocked` and `unnested` wait in this process, for transactions that are likely to wait for the
caller. For any other, the only sign of a deadlock is that it stays idle. `wait_for_fence` looks for
that. Its wait remains a lock wait in PostgreSQL, which serves waiters in order and detects real
deadlocks.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable
from concurrent.futures import Future
from typing import Callable

from ._calls import calls
from ._drivers import Driver, Row, diagnose
from ._errors import UsageError
from ._lease import Lease
from ._reply import Reply
from ._session import POLL_MS_LAST
from ._transactions import Admitted, TransactionIdentity, Transactions

#: If a call was started inside a SQLite transaction that another task or thread may end, the call
#: waits this long for that transaction. The wait is bounded because a deadlock cannot be detected.
_NESTED_WAIT_SECONDS = 10.0
#: How long the blocking transaction may stay idle, if the waiting call was started from code inside
#: that transaction.
_IDLE_SECONDS_AROUND = 10.0
#: How long the blocking transaction may stay idle, if the waiting call was started outside it. A
#: deadlock is less likely then.
_IDLE_SECONDS_BESIDE = 30.0

_QUERY_CANCELED = "57014"
_SET_TIMEOUT = "SELECT pg_catalog.set_config('statement_timeout', CAST(:ms AS text), true)"
_HAS_TIMEOUT = "SELECT pg_catalog.current_setting('statement_timeout') <> '0'"
_IDLE_SECONDS = """SELECT CASE WHEN state = 'active' THEN 0
    ELSE pg_catalog.date_part('epoch', pg_catalog.clock_timestamp() - state_change) END
    FROM pg_catalog.pg_stat_activity WHERE pid = CAST(:backend AS integer)"""


def unblocked(lease: Lease, identity: TransactionIdentity) -> Future[str]:
    """Returns a future that completes when no earlier transaction blocks `identity`.

    An earlier transaction is one that a previous `with` block of this grant left open. Usually
    only the caller can end such a transaction, so a wait in the database would never end. But
    another thread of a pool may commit it, so the future fails only after the block's `wait`.
    A `wait` without a limit would hide the deadlock, so it does not apply here.
    """
    message = (
        f"{lease.arguments.scope!r} is kept for a transaction that this thread or task admitted "
        "earlier on another connection to this database, and this call would wait for it; "
        "commit that transaction first, or use its connection and give no `barriers`"
    )
    wait = _IDLE_SECONDS_BESIDE if lease.arguments.wait == math.inf else lease.arguments.wait
    return _when_ended(lease, lease.earlier, identity, wait, message)


def unnested(lease: Lease, around: Transactions, identity: TransactionIdentity) -> Future[str]:
    """Like `unblocked`, but waits for `around`: the transactions that enclose the caller."""
    message = (
        f"this call runs inside a transaction that has admitted {lease.arguments.scope!r} on "
        "another connection to this database, and would wait for it; write on that "
        "transaction's connection, or end it first"
    )
    wait = 0 if around.callers_blocks().blocker_of(identity) else _NESTED_WAIT_SECONDS
    return _when_ended(lease, around, identity, wait, message)


def _when_ended(
    lease: Lease, others: Transactions, identity: TransactionIdentity, wait: float, message: str
) -> Reply:
    reply = Reply()
    deadline = time.monotonic() + wait

    def poll() -> None:
        if not others.blocker_of(identity):
            reply.settle()
        elif lease.state.has_left or time.monotonic() >= deadline:
            reply.settle(UsageError(message))
        else:
            calls().post(poll, POLL_MS_LAST)

    poll()
    return reply


async def wait_for_fence(
    driver: Driver, lease: Lease, identity: TransactionIdentity, lock: Callable[[], Awaitable[Row]]
) -> Row:
    """Calls `lock`. Raises `UsageError` if the transaction that blocks it stays idle too long."""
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
    """Calls `lock` with a time-out of `seconds`, after which it rolls back and returns None.

    If the application has set a `statement_timeout`, that applies instead.
    """
    if await driver.row(_HAS_TIMEOUT) == (True,):
        return await lock()
    await driver.run("SAVEPOINT epochd_wait")
    # Round up to at least a second, so that statements that wait for no lock do not time out.
    seconds = math.ceil(seconds)
    await driver.row(_SET_TIMEOUT, {"ms": str(seconds * 1000)})
    started = time.monotonic()
    try:
        row = await lock()
    except Exception as error:
        # A cancelled query has the same SQLSTATE as a time-out, so use the elapsed time to tell
        # them apart. The margin of 1 % allows for drift of the server's clock.
        if diagnose(error)[0] != _QUERY_CANCELED or time.monotonic() - started < 0.99 * seconds:
            raise
        row = None
        await driver.run("ROLLBACK TO epochd_wait")
    await driver.row(_SET_TIMEOUT, {"ms": "0"})
    await driver.run("RELEASE epochd_wait")
    return row


async def _idle_seconds(driver: Driver, holder: Admitted) -> float:
    """Returns how long `holder` has been idle.

    If the server hides its activity, as it does for another role, the result is infinite.
    """
    assert holder.identity is not None
    await driver.run("SELECT pg_catalog.pg_stat_clear_snapshot()")
    row = await driver.row(_IDLE_SECONDS, {"backend": holder.identity.backend})
    if row is None or not holder.is_open():
        return 0
    return math.inf if row[0] is None else float(row[0])
