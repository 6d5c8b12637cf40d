"""Reading who holds which scopes."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from . import _native, _settings
from ._answers import json_answer, time_of
from ._blocking import awaited, blocking
from ._cluster import Cluster


@dataclass(frozen=True)
class ScopeState:
    """A scope at the time of the call. It can change at once, so it permits no write."""

    scope: str
    held: bool
    #: This field and the next three are None if the scope is free.
    holder: str | None
    metadata: str | None
    epoch: int | None
    #: When the epoch was granted, by the cluster's clock.
    granted: datetime | None
    #: Whether the lock delay of an expired grant blocks the scope.
    delayed: bool
    #: How many wait for the scope, alone or in a set.
    waiting: int


class ScopeList(list[ScopeState]):
    """The result of `Client.list`."""

    def __init__(self, scopes: Iterable[ScopeState], cursor: str) -> None:
        super().__init__(scopes)
        #: A watch after this cursor gets every change since the listing began.
        self.cursor = cursor


class ClientScopes:
    """The methods of `Client` that read scopes. They need no grant."""

    def _open_cluster(self) -> Cluster:
        raise NotImplementedError

    async def _get(self, scope: str) -> ScopeState:
        """Reads who holds a scope."""
        scope = _settings.scope(scope)
        native = self._open_cluster().native
        return _state(await json_answer(functools.partial(_native.get_scope, native, scope)))

    async def _list(self, prefix: str = "") -> ScopeList:
        """All held scopes that begin with `prefix` and that you may read, in byte order."""
        prefix = _settings.text("prefix", prefix)
        native = self._open_cluster().native
        answer = await json_answer(functools.partial(_native.list_scopes, native, prefix))
        return ScopeList(map(_state, answer["scopes"]), answer["cursor"])

    get, aget = blocking(_get), awaited(_get)
    list, alist = blocking(_list), awaited(_list)


def granted_time(answer: dict[str, Any]) -> datetime | None:
    return time_of(answer["granted_ms"]) if answer.get("granted_ms") else None


def _state(answer: dict[str, Any]) -> ScopeState:
    return ScopeState(
        scope=answer["scope"],
        held=answer["held"],
        holder=answer.get("holder"),
        metadata=answer.get("metadata", "") if answer["held"] else None,
        epoch=answer.get("epoch"),
        granted=granted_time(answer),
        delayed=answer["delayed"],
        waiting=answer["waiting"],
    )
