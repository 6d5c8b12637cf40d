"""The block in which a scope is held."""

from __future__ import annotations

import asyncio
import sys
from contextvars import ContextVar
from types import TracebackType
from typing import Any, Callable

from ._calls import awaitable, when_done
from ._errors import UsageError
from ._grant import Grant
from ._lease import RELEASE_SECONDS, Lease, release, release_async

#: The grants of the blocks that the caller is in, the innermost first.
_current: ContextVar[tuple[Grant, ...]] = ContextVar("epochd.grants", default=())


def current_grant(scope: str | None = None) -> Grant:
    """The grant of the innermost `grant()` block or `@fenced` function, or the one for `scope`.

    Tasks and `asyncio.to_thread` inherit it. A plain thread does not.
    """
    for grant in _current.get():
        if scope in (None, grant.scope):
            return grant
    wanted = "grant" if scope is None else f"grant of {scope!r}"
    raise UsageError(
        f"no {wanted} is held here; call this inside `with client.grant(...)` or a @fenced "
        "function, and start threads with contextvars.copy_context().run"
    )


class Hold:
    """What `Client.grant` returns. `with` or `async with` acquires and releases the scope."""

    def __init__(self, new_lease: Callable[[], Lease]) -> None:
        self._new_lease = new_lease
        self._lease: Lease | None = None
        self._grant: Grant | None = None

    def __enter__(self) -> Grant:
        lease = self._begin()
        try:
            lease.start()
            lease.require_granted()
            return self._enter(lease)
        except BaseException:
            release([lease], RELEASE_SECONDS)
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        lease = self._leave()
        if lease.is_inherited:
            return
        loss = lease.loss()
        release([lease], _release_timeout(error))
        if loss is not None and error is None:
            raise loss

    async def __aenter__(self) -> Grant:
        lease = self._begin()
        try:
            lease.start()
            await awaitable(lease.granted)
            lease.require_granted()
            self._canceller = _Canceller(lease)
            return self._enter(lease)
        except GeneratorExit:
            lease.end()
            raise
        except BaseException:
            await release_async([lease], RELEASE_SECONDS)
            raise

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        lease = self._leave()
        if lease.is_inherited:
            return
        was_cancelled_by_loss = self._canceller.stop(error)
        loss = lease.loss()
        if isinstance(error, GeneratorExit):
            # A coroutine that is being closed must not suspend.
            lease.end()
            return
        await release_async([lease], _release_timeout(error))
        if loss is not None and (error is None or was_cancelled_by_loss):
            raise loss

    def _begin(self) -> Lease:
        if self._lease is not None:
            raise UsageError("this grant() was entered before; call client.grant() for each block")
        self._lease = self._new_lease()
        return self._lease

    def _enter(self, lease: Lease) -> Grant:
        self._grant = Grant(lease)
        _current.set((self._grant, *_current.get()))
        return self._grant

    def _leave(self) -> Lease:
        assert self._lease is not None
        # Not ContextVar.reset, which fails where a framework leaves the block in another task.
        _current.set(tuple(grant for grant in _current.get() if grant is not self._grant))
        return self._lease


def _release_timeout(error: BaseException | None) -> float | None:
    """Ctrl-C and cancellation do not wait long for an unreachable cluster."""
    return None if error is None or isinstance(error, Exception) else RELEASE_SECONDS


class _Canceller:
    """Cancels the current task when a lease is lost, and tells that from other cancellations."""

    def __init__(self, lease: Lease) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task: asyncio.Task[Any] | None = task
        self._has_cancelled = False
        self._message = f"the grant of {lease.arguments.scope!r} is lost"
        if sys.version_info >= (3, 11):
            self._earlier = task.cancelling()
        when_done(lease.lost, self._cancel)

    def _cancel(self) -> None:
        if self._task is not None:
            self._has_cancelled = self._task.cancel(self._message)

    def stop(self, error: BaseException | None) -> bool:
        """Returns whether `error` is this cancellation and nobody else's."""
        task, self._task = self._task, None
        if task is None or not self._has_cancelled:
            return False
        if sys.version_info >= (3, 11):
            return task.uncancel() <= self._earlier and isinstance(error, asyncio.CancelledError)
        # Older tasks do not count cancellations. The first one of the chain tells whose it was.
        first = None
        while isinstance(error, asyncio.CancelledError):
            first, error = error, error.__context__
        return first is not None and first.args == (self._message,)
