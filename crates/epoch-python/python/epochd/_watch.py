"""Watching scopes change, and following a scope's holder."""

from __future__ import annotations

import contextlib
import functools
import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from . import _native, _settings
from ._answers import started, time_of
from ._blocking import awaited, blocking, result
from ._cluster import Cluster
from ._errors import UsageError, translated
from ._reply import Reply
from ._scopes import granted_time

if TYPE_CHECKING:
    from typing_extensions import Self

Item = TypeVar("Item")


@dataclass(frozen=True)
class Event:
    """One change of a scope."""

    #: `granted`, `released`, `expired`, `revoked` or `transferred`.
    kind: str
    scope: str
    #: The new epoch. After a release or an expiry, the epoch that has ended.
    epoch: int
    #: The epoch that this event has ended, if any. A handover is `granted`, and has this field.
    ended: int | None
    #: The new holder, or else the holder that has lost the scope. None if a free scope was revoked.
    holder: str | None
    #: The metadata and the time of that holder's grant.
    metadata: str | None
    granted: datetime | None
    #: Why the epoch `ended` has ended, such as `ttl` or `replaced`.
    cause: str | None
    #: When this event happened, by the cluster's clock.
    time: datetime
    #: A watch after this cursor begins with the next event.
    cursor: str


@dataclass(frozen=True)
class Holding:
    """A scope's holder, as `Client.follow` yields it."""

    scope: str
    holder: str
    metadata: str
    epoch: int
    #: When the epoch was granted, by the cluster's clock.
    granted: datetime | None


class _Stream(Generic[Item]):
    """A blocking and async iterator over a native watch.

    The native watch keeps each item until `take` returns it. So an interrupted wait loses nothing.
    """

    def __init__(
        self, new_watch: Callable[[], _native.Watch], parse: Callable[[Any], Item]
    ) -> None:
        self._new_watch = new_watch
        self._parse = parse
        self._native: _native.Watch | None = None
        self._is_closed = False
        #: The reply that is settled when the native watch has something to take.
        self._filled: Reply | None = None

    def close(self) -> None:
        """Ends the iteration, also in another thread or task that waits for the next item."""
        self._is_closed = True
        if self._native is not None:
            # A forked child leaves its parent's watch alone.
            with contextlib.suppress(_native.Failed):
                self._native.close()

    def __enter__(self) -> Self:
        blocking(self._establish)()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        await awaited(self._establish)()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        if (text := self._next()) is None:
            raise StopIteration
        return self._parse(json.loads(text))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        if (text := await self._next_async()) is None:
            raise StopAsyncIteration
        return self._parse(json.loads(text))

    def _start(self) -> _native.Watch:
        with translated():
            self._native = self._new_watch()
        # Another thread's `close` may have come before the native watch existed.
        if self._is_closed:
            self._native.close()
        return self._native

    def _start_without_block(self) -> _native.Watch:
        return self._start()

    async def _establish(self) -> None:
        if self._native is not None:
            raise UsageError("this watch has begun before; ask the client for a new one")
        try:
            await result(started(self._start().establish))
        except BaseException:
            self.close()
            raise

    async def _receive(self) -> str | None:
        """Returns the next item as JSON, or None if the watch is closed."""
        native = self._native or self._start_without_block()
        with translated():
            while not native.is_closed():
                if (text := native.take()) is not None:
                    return text
                if self._filled is None or self._filled.done():
                    self._filled = started(native.fill)
                await result(self._filled)
        return None

    _next, _next_async = blocking(_receive), awaited(_receive)


class Watch(_Stream[Event]):
    """The result of `Client.watch`. Enter it with `with` or `async with`, and iterate over it."""

    def _start_without_block(self) -> _native.Watch:
        # A watch that began at its first read would silently miss what has happened until then.
        raise UsageError(
            "a watch begins when its block is entered; write `with client.watch(...) as events:`, "
            "or `async with`, and iterate inside it"
        )


class Follower(_Stream["Holding | None"]):
    """The result of `Client.follow`. Iterate over it with `for` or `async for`.

    It ends with `close`, with its `with` block if it has one, or when it is freed.
    """


class ClientWatches:
    """The methods of `Client` that report changes. They need no grant."""

    def _open_cluster(self) -> Cluster:
        raise NotImplementedError

    def watch(
        self, scope: str | None = None, *, prefix: str | None = None, after: str | None = None
    ) -> Watch:
        """Yields each `Event` of `scope`, of the scopes that begin with `prefix`, or of all scopes.

        Use it as `with client.watch(...) as events: for event in events:`, or in the async forms.
        Events come once and in order, also across failovers. They begin at the block's entry, or
        right `after` the cursor of a list or an event.

        If the cluster no longer has the next events, the iteration raises `EventsMissed`. If no
        node answers, it raises `Unavailable`. After that error, a time-out or a cancellation, you
        can iterate again without a gap. Closing the watch or the client ends the iteration.
        """
        if scope is not None and prefix is not None:
            raise UsageError("give watch() a scope or prefix=, not both")
        arguments = (
            None if scope is None else _settings.scope(scope),
            "" if prefix is None else _settings.text("prefix", prefix),
            None if after is None else _settings.text("after", after),
        )
        return Watch(
            lambda: _native.Watch.of_events(self._open_cluster().native, *arguments), _event
        )

    def follow(self, scope: str) -> Follower:
        """Yields the scope's `Holding`, or None while it is free: now, and at each change.

        Use it with `for` or `async for` to follow a leader, whose `metadata` can be its address. It
        outlasts outages and restores, after which it goes on from the current state. A holder may
        have lost the scope by the time that you read it, so fence what that holder writes.
        """
        scope = _settings.scope(scope)
        return Follower(
            lambda: _native.Watch.of_holders(self._open_cluster().native, scope),
            functools.partial(_holding, scope),
        )


def _event(answer: dict[str, Any]) -> Event:
    return Event(
        kind=answer["kind"],
        scope=answer["scope"],
        epoch=answer["epoch"],
        ended=answer.get("ended"),
        holder=answer.get("holder"),
        metadata=answer.get("metadata"),
        granted=granted_time(answer),
        cause=answer.get("cause"),
        time=time_of(answer["time_ms"]),
        cursor=answer["cursor"],
    )


def _holding(scope: str, answer: dict[str, Any] | None) -> Holding | None:
    if answer is None:
        return None
    granted = granted_time(answer)
    return Holding(scope, answer["holder"], answer["metadata"], answer["epoch"], granted)
