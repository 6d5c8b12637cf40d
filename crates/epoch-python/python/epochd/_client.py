"""`connect` and `Client`, which acquires scopes from a cluster."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Iterable
from contextvars import ContextVar
from typing import TypeVar

from . import _native, _settings
from ._arguments import GrantArguments, Settings, Step
from ._attempt import Attempt, attempt_of_grant, given_attempt
from ._calls import awaitable, wait_for_all, wait_for_all_async
from ._cluster import Cluster
from ._commits import Commits
from ._errors import UsageError, translated, upgrade_step
from ._hold import Hold, HoldAll
from ._lease import Lease, require_named_barriers
from ._lease_list import leases_of, release, release_async
from ._records import ClientRecords
from ._scopes import ClientScopes
from ._session import RELEASE_SECONDS, undos_of
from ._settings import Duration, Path, position, seconds, text
from ._threads import is_in_workflow_sandbox, refuse_workflow_code
from ._watch import ClientWatches

Block = TypeVar("Block", Hold, HoldAll)

#: The clients whose `with` blocks enclose the caller, the innermost last.
_entered: ContextVar[tuple[Client, ...]] = ContextVar("epochd.clients", default=())
_connected: weakref.WeakSet[Client] = weakref.WeakSet()


def connect(
    endpoints: str | Iterable[str] | None = None,
    *,
    holder: str | None = None,
    ttl: Duration = 10,
    deadline: Duration = 10,
    token: str | None = None,
    token_file: Path | None = None,
    ca: Path | None = None,
    cert: Path | None = None,
    key: Path | None = None,
    pin: str | Iterable[str] | None = None,
    guard_schema: str = "epoch_guard",
    barriers: Iterable[object] | None = None,
    task: str | None = None,
    attempt: int | str | None = None,
) -> Client:
    """Makes a client. It opens connections when it first needs them, and never blocks here.

    `endpoints`, `token_file`, `ca`, `cert` and `key` default to epochctl's variables
    (`EPOCHCTL_ENDPOINTS` and so on). The client rereads these files, so they can be renewed while
    it runs. `holder` names this worker to others; it defaults to `host:pid`, or to
    `principal/host:pid` if the cluster has permissions.

    `ttl` is how long a grant outlives a worker that has died. `deadline` bounds each call to the
    cluster, retries included. `pin` defaults to `EPOCH_PIN`. With a pin, SQLite writes, object
    writes and bundle imports accept only the pinned cluster's keys; without one, they trust the
    keys that the endpoints serve. While the root key is replaced, `pin` is a list, oldest first.
    `guard_schema` is the schema in which the PostgreSQL guard is installed.

    Every grant of the client raises the `barriers`: see `Client.grant`.

    `task` and `attempt` are defaults for the client's grants, for a process that runs one job.
    """
    if token is not None and token_file is not None:
        raise UsageError("give token= or token_file=, not both")
    settings = Settings(
        endpoints=_settings.endpoints(endpoints),
        holder=_settings.holder(holder) or "",
        deadline=seconds("deadline", deadline, least=0.001),
        token=None if token is None else text("token", token),
        token_file=_settings.path("token_file", token_file),
        ca=_settings.pem_file("ca", ca),
        identity=_settings.identity(cert, key),
        pin=_settings.pin(pin),
    )
    with translated():
        schema = _native.quoted_schema(text("guard_schema", guard_schema))
    client = Client(
        Cluster(settings, schema),
        seconds("ttl", ttl, least=1),
        given_attempt(task, attempt),
        barrier_targets(barriers),
    )
    # The sandbox's copies of a module's client must not make `ambient_client` ambiguous.
    if not is_in_workflow_sandbox():
        _connected.add(client)
    return client


class Client(ClientRecords, ClientScopes, ClientWatches):
    """A client of one cluster, for any number of threads and event loops. See `connect`."""

    def __init__(
        self, cluster: Cluster, ttl: float, attempt: Attempt | None, barriers: list[object] | None
    ) -> None:
        self._cluster: Cluster | None = cluster
        self._ttl = ttl
        self._attempt = attempt
        self._barriers = barriers

    def grant(
        self,
        scope: str,
        *,
        wait: Duration = 0,
        ttl: Duration | None = None,
        stall_limit: Duration | None = None,
        lock_delay: Duration = 0,
        metadata: str = "",
        audience: str | Iterable[str] = (),
        signatures: int = 1,
        proof: bool = False,
        barriers: Iterable[object] | None = None,
        task: str | None = None,
        attempt: int | str | None = None,
    ) -> Hold:
        """Holds `scope` for a `with` or `async with` block, which gets the `Grant`.

        If another block holds the scope, in any process, this block queues for at most `wait` and
        then raises `ScopeHeld`. A `wait` of "forever" or `math.inf` has no limit, and outlasts any
        outage of the cluster. If this process is paused past its `ttl` in a wait, it queues again.

        With a `stall_limit`, the grant is kept only while `Grant.progress` is called at least that
        often. If this worker dies, nobody can acquire the scope for `lock_delay`. `metadata` is
        shown with the grant. Set `audience` and `signatures` if a guard demands them of a
        certificate. With `proof`, the grant gets a key of its own, which signs each call to a
        gateway.

        The block is entered only after a barrier has committed in each target of `barriers`, and of
        the client's: a connection, a SQLAlchemy engine, a pool of psycopg or asyncpg, an
        `ObjectStore`, a `Gateway` or an MCP server. A write to a database that has had no barrier
        raises `UsageError`, because what the block has read there may be stale. If the block reads
        only inside guarded transactions, say so with `barriers=[]`.

        With `task` and `attempt`, the grants of that task's lower attempts end at once. If a higher
        attempt has already started, or starts during the block, the block raises `AttemptReplaced`.
        Both options default to those of the enclosing `epochd.attempt` or Temporal activity, else
        to the client's.

        A loss of the grant cancels an `async with` block, which then raises `GrantLost`. Your own
        cancellation stays a `CancelledError`, except that on Python 3.9 and 3.10 it becomes
        `GrantLost` if it comes just after a loss.

        If the block ends while a transaction that it admitted is open, the scope is kept until that
        transaction ends, even if the client is closed. A `stall_limit` keeps running, and a warning
        is logged after a minute. While the scope is kept:

        - The same thread or task gets the same grant again. It must give the same `task`,
          `audience`, `proof` and `signatures`. If it then admits or raises a barrier on another
          connection to the same PostgreSQL database, the call waits for at most `wait` for the open
          transaction, and raises `UsageError`.
        - Any other thread or task queues. Note that `asyncio.gather` starts new tasks, and so does
          `wait_for` before Python 3.12.
        - If the scope is lost, a SQLAlchemy commit raises `GrantLost`. With other drivers the
          commit succeeds, unless the successor has ended the transaction.
        - When the transaction ends, the release starts in the background: at once with psycopg 3
          and SQLAlchemy, else within 50 ms. So give the next worker a `wait`.
        """
        terms = self._terms(ttl, stall_limit, lock_delay, metadata, audience, signatures, proof)
        arguments = terms(scope=_settings.scope(scope), wait=_settings.wait(wait))
        return self._block(Hold, [arguments], given_attempt(task, attempt), barriers)

    def grant_any(
        self,
        scopes: Iterable[str],
        *,
        wait: Duration = 0,
        ttl: Duration | None = None,
        stall_limit: Duration | None = None,
        lock_delay: Duration = 0,
        metadata: str = "",
        audience: str | Iterable[str] = (),
        signatures: int = 1,
        proof: bool = False,
        barriers: Iterable[object] | None = None,
        task: str | None = None,
        attempt: int | str | None = None,
    ) -> Hold:
        """Holds any one of 1 to 1,024 `scopes`. `Grant.scope` says which.

        If all are taken, the block queues as in `grant`, whose options it has. A freed scope goes
        to the longest waiter that wants it, whether alone or in a set. So five scopes let at most
        five blocks run at once, each with its own epoch.
        """
        terms = self._terms(ttl, stall_limit, lock_delay, metadata, audience, signatures, proof)
        any_of = _settings.scope_set(scopes)
        arguments = terms(scope=any_of.title(), any_of=any_of, wait=_settings.wait(wait))
        return self._block(Hold, [arguments], given_attempt(task, attempt), barriers)

    def grant_all(
        self,
        scopes: Iterable[str],
        *,
        ttl: Duration | None = None,
        stall_limit: Duration | None = None,
        lock_delay: Duration = 0,
        metadata: str = "",
        audience: str | Iterable[str] = (),
        signatures: int = 1,
        proof: bool = False,
        barriers: Iterable[object] | None = None,
        task: str | None = None,
        attempt: int | str | None = None,
    ) -> HoldAll:
        """Holds 1 to 64 `scopes`, all or none. The block gets their grants, in the same order.

        It never waits: if a scope is taken, it raises `ScopeHeld`. It has the other options of
        `grant`, and each grant raises the `barriers`. The loss of one grant ends the block as in
        `grant`. No grant can be detached.

        To write under several grants, begin `Grant.transaction` with one, and call `Grant.admit` of
        the others inside it.
        """
        terms = self._terms(ttl, stall_limit, lock_delay, metadata, audience, signatures, proof)
        grants = [terms(scope=scope, is_one_of_all=True) for scope in _settings.scope_list(scopes)]
        return self._block(HoldAll, grants, given_attempt(task, attempt), barriers)

    def resume(
        self,
        handle: str,
        *,
        step: int | None = None,
        attempt: int | str | None = None,
        beside_from: int | None = None,
        given_up: Iterable[int] = (),
        holder: str | None = None,
        metadata: str | None = None,
        barriers: Iterable[object] | None = None,
        task: None = None,
    ) -> Hold:
        """Continues a grant that `Grant.detach` has left held, for a `with` or `async with` block.

        The grant is renewed while the block runs, and stays held afterwards, however the block
        ends. If the grant has ended, the block raises `GrantLost`, and acquires nothing.

        `step` is required: the step's position in the run. It is at least 1, rises from step to
        step, and is the same in each retry. `attempt` counts the step's tries, and defaults to the
        enclosing attempt's number. A retry or a later step takes the next epoch and raises its
        `barriers`, as in `grant`, so that the guards refuse a stuck attempt. That attempt's block
        raises `AttemptReplaced`, and so does a late resume. The step or the client must give
        `barriers`, even if the step only reads.

        Steps from the position `beside_from` on may run side by side with this one, except for
        those in `given_up`. They follow each other to new epochs.

        A worker that takes the grant over gives its own `holder` and `metadata`. By default, both
        stay as they are.
        """
        if step is None or task is not None:
            raise UsageError(
                "resume() must know which step this is, to shut out stuck attempts; give step= the "
                "step's rising position in the run, and no task=. Each step has its own epoch, so "
                f"use g.task_intent() as its intent {upgrade_step('Number the steps of a run')}"
            )
        if not isinstance(given_up, Iterable):
            raise UsageError(f"given_up={given_up!r} must be a list of positions")
        placed = Step(
            number=position("step", step),
            attempt=None if attempt is None else _settings.attempt_number(attempt),
            beside_from=None if beside_from is None else position("beside_from", beside_from),
            given_up=[position("given_up", each) for each in given_up],
            holder=_settings.holder(holder),
            metadata=None if metadata is None else text("metadata", metadata),
        )
        handle = _settings.handle(handle)
        with translated():
            arguments = GrantArguments(*_native.parse_handle(handle), handle=handle, step=placed)
        return self._block(Hold, [arguments], None, barriers)

    def release(self, handle: str) -> bool:
        """Releases a grant that `Grant.detach` has left held. Blocks that have resumed it lose it.

        Returns False if its session had already ended, or belongs to another principal.
        """
        return bool(self._open_cluster().release(handle).result())

    async def arelease(self, handle: str) -> bool:
        """Does what `release` does, without blocking the event loop."""
        released = self._open_cluster().release(handle)
        await awaitable(released)
        return bool(released.result())

    def close(self) -> None:
        """Releases every scope of this client, as if its block had ended.

        Blocks that still run lose their grant, and the client's watches end.
        """
        cluster = self._cluster
        release(self._close())
        wait_for_all(undos_of(cluster), RELEASE_SECONDS)

    async def aclose(self) -> None:
        """Does what `close` does, without blocking the event loop."""
        cluster = self._cluster
        await release_async(self._close())
        await wait_for_all_async(undos_of(cluster), RELEASE_SECONDS)

    def __enter__(self) -> Client:
        self._open_cluster()
        _entered.set((*_entered.get(), self))
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Client:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def _terms(
        self,
        ttl: Duration | None,
        stall_limit: Duration | None,
        lock_delay: Duration,
        metadata: str,
        audience: str | Iterable[str],
        signatures: int,
        proof: bool,
    ) -> functools.partial[GrantArguments]:
        """Validates the options that all ways to take a grant have."""
        return functools.partial(
            GrantArguments,
            ttl=self._ttl if ttl is None else seconds("ttl", ttl, least=1),
            stall_limit=None if stall_limit is None else seconds("stall_limit", stall_limit, 1),
            lock_delay=seconds("lock_delay", lock_delay),
            metadata=text("metadata", metadata),
            audience=_settings.texts("audience", audience),
            signatures=_settings.signatures(signatures),
            proof=bool(proof),
        )

    def _block(
        self,
        kind: type[Block],
        grants: list[GrantArguments],
        given: Attempt | None,
        barriers: object,
    ) -> Block:
        own: list[object] | None = barrier_targets(barriers)
        named = self._barriers if own is None else own
        if grants[0].step is not None:
            require_named_barriers(named)

        def new_leases() -> list[Lease]:
            attempt = attempt_of_grant(given, self._attempt)
            cluster, commits = self._open_cluster(), Commits()
            return [Lease(cluster, it, attempt, barriers=named, commits=commits) for it in grants]

        targets = {id(target): target for target in (*(self._barriers or ()), *(own or ()))}
        return kind(new_leases, list(targets.values()))

    def _open_cluster(self) -> Cluster:
        refuse_workflow_code()
        if self._cluster is None:
            raise UsageError("the client is closed; call epochd.connect() again")
        return self._cluster

    def _close(self) -> list[Lease]:
        cluster, self._cluster = self._cluster, None
        _connected.discard(self)
        _entered.set(tuple(client for client in _entered.get() if client is not self))
        if cluster is None:
            return []
        cluster.close_watches()
        return leases_of(cluster)


def barrier_targets(barriers: object) -> list[object] | None:
    if barriers is None:
        return None
    # Refuse a bare connection or Session. A SQLAlchemy Session is iterable, so it would pass for a
    # list, usually an empty one, and no barrier would be raised.
    is_one = isinstance(barriers, (str, bytes)) or hasattr(barriers, "execute")
    if is_one or not isinstance(barriers, Iterable):
        raise UsageError(
            f"barriers is a {type(barriers).__name__}; give a list of connections, as in "
            "barriers=[db]"
        )
    return list(barriers)


@functools.cache
def _default_client() -> Client:
    client = connect()
    _connected.discard(client)
    return client


def ambient_client() -> Client:
    """Returns the client to use if the caller has named none.

    That is the client of the enclosing `with` block. Outside such a block, it is the open client,
    or a client with default settings if none is open. If several are open, this raises
    `UsageError`.
    """
    if _entered.get():
        return _entered.get()[-1]
    clients = list(_connected)
    if len(clients) > 1:
        raise UsageError(
            f"{len(clients)} clients are open; say which one with @fenced(client=...), or in "
            "Temporal with EpochdPlugin(client=...)"
        )
    return clients[0] if clients else _default_client()
