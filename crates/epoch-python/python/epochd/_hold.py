"""`Hold` and `HoldAll`: the context managers that acquire scopes and release them."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Coroutine, Sequence
from types import TracebackType
from typing import Any, Callable, TypeVar, cast

from ._attempt import Attempt, replacement
from ._barriers import end_reads, end_reads_async, raise_barriers, raise_barriers_async
from ._calls import awaitable, calls, wait_for_all, wait_for_all_async
from ._canceller import Canceller
from ._current import set_current, unset_current
from ._drivers import is_disconnect
from ._errors import ABORTED, AttemptReplaced, GrantLost, ScopeHeld, Superseded, UsageError
from ._gateway.ending import raise_ending
from ._grant import Grant
from ._lease import Lease
from ._lease_list import held_leases, release, release_async, start
from ._session import RELEASE_SECONDS, left_sessions
from ._transactions import Transactions

Method = TypeVar("Method", bound=Callable[..., Any])


class _Exit:
    """A descriptor for `__exit__` whose bound method lives exactly as long as the `with` statement.

    Ctrl-C can arrive before the first line of `__exit__`, so code there cannot guarantee a release.
    But the `with` statement looks `__exit__` up before it enters, holds the only reference to the
    bound method, and drops it however the block ends. So the lease is tied to that method's
    lifetime. A traceback keeps the `Hold` alive, but not the bound method.
    """

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, hold: _Block | None, _: object = None) -> Callable[..., Any]:
        if hold is None:
            return self._method
        bound = functools.partial(self._method, hold)
        hold._statement = weakref.ref(bound)
        return bound


def _marks_statement(method: Method) -> Method:
    return cast(Method, _Exit(method))


class _Block:
    """A `with` or `async with` block that has one lease for each of its scopes."""

    def __init__(
        self, new_leases: Callable[[], list[Lease]], barriers: Sequence[object] = ()
    ) -> None:
        self._new_leases = new_leases
        self._barriers = barriers
        self._leases: list[Lease] = []
        self._grants: list[Grant] = []
        self._statement: Callable[[], object] = lambda: None

    def _enter(self) -> list[Grant]:
        leases = self._begin()
        try:
            if leases[0].arguments.wait:
                end_reads(self._barriers)
            start(leases)
            for lease, grant in zip(leases, self._take_grants()):
                if barriers := self._missing_barriers(lease):
                    raise_barriers(grant, barriers)
                    lease.barriers.extend(barriers)
            return self._make_current()
        except BaseException as error:
            release(self._leave(), RELEASE_SECONDS)
            if attempt := _attempt_to_ask(leases):
                attempt.ask()
            _raise_replacement(leases[0], error)
            raise

    @_marks_statement
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        leases = self._leave()
        if leases[0].state.is_inherited:
            return
        admitted = [lease.transactions for lease in leases]
        losses = [_end(lease, error) for lease in leases]
        wait_for_all([lease.state.released for lease in leases], _release_timeout(error))
        if attempt := _attempt_to_ask(leases):
            attempt.ask()
        _raise_outcome(leases, losses, error)
        _raise_abort(admitted, error)

    async def _enter_async(self) -> list[Grant]:
        leases = self._begin()
        self._canceller = Canceller(leases)
        try:
            if leases[0].arguments.wait:
                await end_reads_async(self._barriers)
            start(leases)
            for lease in leases:
                await awaitable(lease.state.granted)
            for lease, grant in zip(leases, self._take_grants()):
                if barriers := self._missing_barriers(lease):
                    await raise_barriers_async(grant, barriers)
                    lease.barriers.extend(barriers)
            grants = self._make_current()
            self._canceller.start()
            return grants
        except GeneratorExit:
            for lease in leases:
                lease.end()
            raise
        except BaseException as error:
            self._canceller.stop(error)
            await release_async(self._leave(), RELEASE_SECONDS)
            if attempt := _attempt_to_ask(leases):
                await attempt.ask_async()
            _raise_replacement(leases[0], error)
            raise

    @_marks_statement
    def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> Coroutine[Any, Any, None]:
        # `async with` drops the bound method before it awaits the result, which would abandon the
        # leases. So they are ended here, outside the coroutine.
        leases = self._leave()
        if leases[0].state.is_inherited:
            return _nothing()
        was_cancelled_by_loss = self._canceller.stop(error)
        admitted = [lease.transactions for lease in leases]
        losses = [_end(lease, error) for lease in leases]
        if isinstance(error, GeneratorExit):
            # A coroutine that is being closed must not suspend.
            return _nothing()

        async def finish() -> None:
            released = [lease.state.released for lease in leases]
            await wait_for_all_async(released, _release_timeout(error))
            if attempt := _attempt_to_ask(leases):
                await attempt.ask_async()
            _raise_outcome(leases, losses, None if was_cancelled_by_loss else error)
            _raise_abort(admitted, error)

        return finish()

    def _begin(self) -> list[Lease]:
        if self._leases:
            raise UsageError("this grant() was entered before; call client.grant() for each block")
        self._leases = self._new_leases()
        # A tripwire is an object that releases its scope when it is freed. Store the tripwires on
        # the bound exit method. Keep neither in a local variable, because a traceback would keep
        # that variable alive.
        vars(self._statement() or self)["_tripwires"] = list(map(Lease.tripwire, self._leases))
        return self._leases

    def _take_grants(self) -> list[Grant]:
        for lease in self._leases:
            _require_granted(lease, self._leases)
            lease.enter()
            self._grants.append(Grant(lease))
            # Without a `with` statement, as in an ExitStack, the leases last as long as the block
            # or one of its grants is alive.
            vars(self._grants[-1])["_tripwires"] = vars(self).get("_tripwires")
        return self._grants

    def _make_current(self) -> list[Grant]:
        for lease, grant in zip(self._leases, self._grants):
            set_current(lease, grant)
        return self._grants.copy()

    def _missing_barriers(self, lease: Lease) -> list[object]:
        """Returns the barriers that have not committed under this grant yet.

        If a block that resumes a kept grant repeated a barrier, it would wait for the locks of its
        own open transaction.
        """
        return [new for new in self._barriers if all(new is not old for old in lease.barriers)]

    def _leave(self) -> list[Lease]:
        for lease in self._leases:
            unset_current(lease)
        return self._leases


class Hold(_Block):
    """The result of `Client.grant`, `grant_any` or `resume`, for `with` or `async with`.

    Ctrl-C ends the grant as the block's end does. Under an `ExitStack`, that can be delayed
    until the `Grant` object is freed.
    """

    def __enter__(self) -> Grant:
        return self._enter()[0]

    async def __aenter__(self) -> Grant:
        return (await self._enter_async())[0]


class HoldAll(_Block):
    """The result of `Client.grant_all`. It is like a `Hold`, but yields a list of grants."""

    def __enter__(self) -> list[Grant]:
        return self._enter()

    async def __aenter__(self) -> list[Grant]:
        return await self._enter_async()


def _require_granted(lease: Lease, block: list[Lease]) -> None:
    """Waits for the scope, and raises if it was not granted."""
    try:
        lease.state.granted.result()
    except AttemptReplaced as refusal:
        if lease.attempt is None or lease.is_step:
            lease.explain(refusal)
            raise
        lease.attempt.replaced_by = refusal.replaced_by
        raise lease.attempt.replacement(refusal) from None
    except ScopeHeld as held:
        if lease.arguments.is_one_of_all:
            raise _explained_for_all(block, held) from None
        raise _explained(lease, held) from None
    except UsageError:
        if calls().is_exiting:
            # SystemExit ends a daemon thread without printing a traceback.
            raise SystemExit from None
        raise


def _explained(lease: Lease, held: ScopeHeld) -> ScopeHeld:
    """Replaces the cluster's message, which cannot say why this process may keep the scope."""
    wanted = lease.arguments
    subject = repr(wanted.scope)
    state = "has another holder" if held.holder is None else f"is held by {held.holder!r}"
    next_step = "try again later, or give more `wait`"
    if wanted.any_of is not None:
        subject, state = f"each scope of the set ({wanted.scope})", "is taken"
    elif _is_kept(lease):
        state = "is kept for an open transaction of another task or thread of this process"
        next_step = (
            "commit that first, or take the scope in the same task both times: "
            "asyncio.gather starts new tasks, and so does wait_for before Python 3.12"
        )
    elif lease.attempt and any(
        step.is_step and step.attempt is lease.attempt
        for step in held_leases()
        if step.arguments.scope == wanted.scope
    ):
        state = "is held by the grant that this step has resumed"
        next_step = "use current_grant() instead of a new grant"
    elif held.reason == "LOCK_DELAYED":
        state = "is in its last holder's lock delay"
    message = f"{subject} {state}, after a wait of {wanted.wait:g} s; {next_step}"
    return ScopeHeld(message, held.detail)


def _explained_for_all(leases: list[Lease], held: ScopeHeld) -> ScopeHeld:
    """Keeps the cluster's message, which says which scope is taken, but not its advice to wait."""
    next_step = "try again later"
    if kept := next(filter(_is_kept, leases), None):
        next_step = f"commit the open transaction for which {kept.arguments.scope!r} is kept"
    cause = str(held.detail["message"]).removesuffix("; try again later")
    return ScopeHeld(f"{cause}; no scope was acquired; {next_step}", held.detail)


def _is_kept(lease: Lease) -> bool:
    return any(other.is_kept_for(lease.cluster) for other in left_sessions(lease.arguments))


def _end(lease: Lease, error: BaseException | None) -> GrantLost | None:
    """Ends the lease. If the grant was lost during the block, returns the error for that."""
    loss = lease.loss()
    if loss is not None:
        lease.end()
    elif error is not None:
        # A successor may have terminated the connection before this worker noticed the loss.
        lease.end(asks_cluster=is_disconnect(error))
    else:
        lease.succeed()
        # A replaced attempt must not report success, and its notice may still be on its way.
        lease.end(asks_cluster=lease.is_step and lease.attempt is not None)
    return loss


def _attempt_to_ask(leases: list[Lease]) -> Attempt | None:
    """If a grant was lost, returns its attempt. Otherwise returns None.

    The caller must ask the cluster whether a higher attempt has replaced that attempt. The worker
    alone cannot distinguish a replacement from an expiry. A step's loss names its cause already.
    """
    for lease in leases:
        if not lease.is_step and lease.state.was_granted and lease.real_loss() is not None:
            return lease.attempt
    return None


def _raise_replacement(lease: Lease, error: BaseException | None) -> None:
    """Raises `AttemptReplaced` if a higher attempt or a later step caused the loss of the grant.

    `IncarnationVoid` and `EpochForked` are left as they are.
    """
    if lease.is_step:
        _raise_step_replacement(lease, error)
    attempt = lease.attempt
    if attempt and attempt.replaced_by is not None and type(error) in (GrantLost, Superseded):
        raise attempt.replacement(error) from error


def _raise_step_replacement(lease: Lease, error: BaseException | None) -> None:
    cause = lease.real_loss() if lease.state.was_granted else error
    if not isinstance(cause, AttemptReplaced):
        return
    if lease.attempt is not None and (cause.replaced_by or 0) > lease.attempt.number:
        lease.attempt.replaced_by = cause.replaced_by
    if type(error) in (GrantLost, Superseded):
        raise replacement(cause.args[0], cause.detail, error) from error


def _raise_outcome(
    leases: list[Lease], losses: list[GrantLost | None], error: BaseException | None
) -> None:
    for lease, loss in zip(leases, losses):
        _raise_explained_loss(lease, loss, error)


def _raise_explained_loss(
    lease: Lease, loss: GrantLost | None, error: BaseException | None
) -> None:
    if lease.is_step and isinstance(late := lease.real_loss(), AttemptReplaced):
        loss = loss or late
    try:
        _raise_loss(lease, loss, error)
    except GrantLost as lost:
        lease.commits.report_in(lost)
        _raise_replacement(lease, lost)
        raise
    lease.commits.report_in(error)
    _raise_replacement(lease, error)


def _raise_loss(lease: Lease, loss: GrantLost | None, error: BaseException | None) -> None:
    """Raises the grant's loss, unless the block has an error of its own.

    A lost connection does not count as such an error, because the guard may have terminated it.
    """
    raise_ending(lease, loss, error)
    if error is None:
        if loss is not None:
            raise loss
    elif is_disconnect(error) and (loss := lease.real_loss()) is not None:
        raise loss from error


def _raise_abort(admitted: list[Transactions], error: BaseException | None) -> None:
    """Raises if an admitted transaction was aborted, since not every driver's commit raises."""
    if error is None and any(each.any_failed() for each in admitted):
        raise UsageError(ABORTED)


def _release_timeout(error: BaseException | None) -> float | None:
    """Returns how long to wait for the release. Ctrl-C and cancellation get a short time-out."""
    return None if error is None or isinstance(error, Exception) else RELEASE_SECONDS


async def _nothing() -> None:
    pass
