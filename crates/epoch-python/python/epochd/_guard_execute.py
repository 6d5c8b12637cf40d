"""`Grant.execute`: a guarded write of one statement, in one round trip if the driver can pipeline.

Invariant: the pipeline's admission raises in SQL unless the guard admits a new write. So the
application's statement never runs after a refusal or on a replay, even on an unprotected table. The
write then takes the path of `Guard.transaction`, which alone handles keys, challenges, replays and
the record of refusals.

The admission and the write stay two statements. A single statement would take its snapshot before
the fence is locked, and could miss the previous holder's last commit. It would also have the
certificate as a parameter, which the server logs if the write is slow.
"""

from __future__ import annotations

import functools
from contextlib import nullcontext, suppress
from dataclasses import replace

from ._drivers import NotAdmitted, Statement, diagnose
from ._errors import IntentReused
from ._guard import Guard
from ._guard_postgres import (
    ADMIT,
    CAUSES,
    CERTIFICATE,
    CERTIFICATE_AS_SET,
    STORE_CERTIFICATE,
    VERSION,
    admit_values,
)
from ._intents import is_task_intent, use_of
from ._one_statement import require_one_statement
from ._statement_digest import statement_digest
from ._transactions import Admitted
from ._write import Executed, Write


async def execute(guard: Guard, write: Write, statement: Statement) -> Executed:
    require_one_statement(guard.driver.text_of(statement.sql))
    if write.intent is None or is_task_intent(write.intent):
        return await _execute(guard, write, statement)
    if write.payload is not None:
        # A payload lets a retry have other parameters, but not another statement.
        digest = statement_digest(guard.driver.shape_of(statement.sql), None)
        return await _execute(guard, replace(write, statement=digest), statement)
    digest = statement_digest(guard.driver.content_of(statement.sql), statement.params)
    write = replace(write, statement=digest)
    guard.records_reuse = False
    with suppress(IntentReused):
        return await _execute(guard, replace(write, presents_statement=True), statement)
    # The intent may be stored without a payload, as by `Grant.transaction` or by epochd 0.2.0.
    return await _in_transaction(type(guard)(guard.driver, guard.lease), write, statement)


async def _execute(guard: Guard, write: Write, statement: Statement) -> Executed:
    if await _can_pipeline(guard):
        database = guard.lease.cluster.courier.databases[await guard.driver.route()]
        use = use_of(guard.lease, write, database)
        with use.in_pipeline(write.statement) if use else nullcontext():
            if executed := await _pipeline(guard, write, statement):
                if use:
                    use.remember(write.statement)
                return executed
    return await _in_transaction(guard, write, statement)


async def _in_transaction(guard: Guard, write: Write, statement: Statement) -> Executed:
    async with guard.transaction(write) as admission:
        if admission.replayed:
            return Executed(True, admission.revision, admission.outcome)
        result = await guard.driver.execute(statement)
    return Executed(False, admission.revision, None, *result)


async def _can_pipeline(guard: Guard) -> bool:
    """Whether the write needs nothing of this process between its admission and its commit.

    An attempt that its job system gives up must roll back. A wait for one of the grant's open
    transactions must be bounded (`_fence_wait`).
    """
    driver, lease, cluster = guard.driver, guard.lease, guard.lease.cluster
    return (
        driver.can_pipeline()
        and (route := await driver.route()) in cluster.courier.databases
        and not cluster.courier.is_due(
            route, await cluster.follow_chain(driver.result), commits=True
        )
        and (lease.waives_barriers or cluster.courier.databases[route] in lease.fenced_databases)
        and not (lease.attempt and lease.attempt.limit)
        and not lease.transactions.any_interactive()
    )


async def _pipeline(guard: Guard, write: Write, statement: Statement) -> Executed | None:
    """Returns None if nothing is stored, and the write must take `Guard.transaction`."""
    driver, lease = guard.driver, guard.lease
    route, connection_id = await driver.route(), await driver.connection_id()
    # Keep the scope until the commit, even if another thread ends the grant's block.
    admitted = Admitted(connection_id, None, lambda: True, is_block=True)
    lease.transactions.add(admitted)
    try:
        if lease.loss() is not None:
            return None
        has_rivals = lease.transactions.apart_from(connection_id).any_open()
        is_first = not lease.routes and not has_rivals
        may_wait = not is_first and (has_rivals or route not in lease.routes)
        values = {**admit_values(write), "certificate": guard.certificate}
        queries = _admission(lease.cluster.schema, is_first, may_wait)
        committing = lease.commits.committing(guard.is_stored)
        with guard.explaining_disconnect():
            (revision,), result = await driver.pipeline(
                [(query, values) for query in queries], statement, committing
            )
    except NotAdmitted as stop:
        error = stop.__cause__
        if error is None:
            return None
        state = diagnose(error)[0]
        if state.startswith("ZE") or state in CAUSES:
            return None
        raise error from None
    finally:
        admitted.end()
        lease.on_transaction_end()
    lease.routes.add(route)
    return Executed(False, revision, None, *result)


@functools.cache
def _admission(schema: str, is_first: bool, may_wait: bool) -> tuple[str, ...]:
    """Returns the queries that admit a write. The last one returns the revision, or raises.

    As in `PostgresGuard._query`, a query that may wait does not have the certificate.
    """
    function = "admit_at_once" if is_first else "admit"
    arguments = ADMIT.replace(CERTIFICATE, CERTIFICATE_AS_SET) if may_wait else ADMIT
    admit = f"""SELECT coalesce(
        (SELECT revision FROM {schema}.{function}{arguments}
            WHERE {schema}.require_version({VERSION}) AND NOT replayed),
        CAST(CAST({schema}.refuse('NOT_READY', 'pipeline',
            'this write is a replay, or needs more than one round trip',
            'nothing, because the client continues in a new transaction') AS text) AS bigint))"""
    return (STORE_CERTIFICATE, admit) if may_wait else (admit,)
