"""The transactions that a grant has admitted."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Callable, NamedTuple

from ._threads import Caller, caller

_numbers = itertools.count()
#: The number of the latest admission by this thread or task, and by each one that started it. A new
#: task inherits it, and so knows inside which transactions it was started.
_latest: ContextVar[dict[Caller, int]] = ContextVar("epochd.admissions")


class TransactionIdentity(NamedTuple):
    """Where a transaction runs, as the database says: a pooler hides that from drivers."""

    database: str
    backend: int


class Admitted:
    """One transaction. The thread or task that admitted it makes this, and any may call it."""

    def __init__(
        self,
        connection_id: int,
        identity: TransactionIdentity | None,
        is_open: Callable[[], bool],
        has_failed: Callable[[], bool] | None = None,
        *,
        is_block: bool = False,
    ) -> None:
        self.connection_id = connection_id
        #: Whether `Grant.transaction` began it. Then nobody but `caller` can end it.
        self.is_block = is_block
        self.caller = caller()
        self.identity = identity
        self._is_open: Callable[[], bool] | None = is_open
        self._has_failed = has_failed
        self._number = next(_numbers)
        alive = {other: number for other, number in _latest.get({}).items() if other() is not None}
        _latest.set({**alive, self.caller: self._number})

    def end(self) -> None:
        """For a block. Some drivers cannot tell the connection's next transaction from this one."""
        self._is_open = None

    def is_open(self) -> bool:
        return _ask(self._is_open)

    def has_failed(self) -> bool:
        return _ask(self._has_failed)

    def encloses_caller(self) -> bool:
        return _latest.get({}).get(self.caller, -1) >= self._number and self.is_open()

    def blocks(self, identity: TransactionIdentity) -> bool:
        """Whether it has locked the fence for which an admission at `identity` would wait."""
        own = self.identity
        return bool(
            own and own.database == identity.database and own != identity and self.is_open()
        )


class Transactions:
    """Any thread may call the methods."""

    def __init__(self, admitted: Iterable[Admitted] = ()) -> None:
        self._all = set(admitted)

    def add(self, new: Admitted) -> None:
        """Forgets those that have ended. Many admissions in one transaction count once."""
        is_known = False
        for old in self._all.copy():
            if old.is_open():
                is_known |= (old.connection_id, old.caller) == (new.connection_id, new.caller)
            elif not old.has_failed():
                self._all.discard(old)
        if new.is_block or not is_known:
            self._all.add(new)

    def copy(self) -> Transactions:
        return Transactions(self._all.copy())

    def apart_from(self, connection_id: int) -> Transactions:
        return Transactions(one for one in self._all.copy() if one.connection_id != connection_id)

    def around_caller(self) -> Transactions:
        """The open ones inside which the caller runs."""
        return Transactions(one for one in self._all.copy() if one.encloses_caller())

    def callers_blocks(self) -> Transactions:
        own = caller()
        return Transactions(one for one in self._all.copy() if one.is_block and one.caller == own)

    def any_open(self) -> bool:
        return any(one.is_open() for one in self._all.copy())

    def any_failed(self) -> bool:
        return any(one.has_failed() for one in self._all.copy())

    def blocker_of(self, identity: TransactionIdentity) -> Admitted | None:
        return next((one for one in self._all.copy() if one.blocks(identity)), None)


def _ask(probe: Callable[[], bool] | None) -> bool:
    try:
        return probe is not None and probe()
    except Exception:
        # As drivers answer for a closed connection, which has no transaction.
        return False
