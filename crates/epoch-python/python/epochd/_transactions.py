"""The transactions that a grant has admitted."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Callable, NamedTuple

from ._threads import Caller, caller

_numbers = itertools.count()
#: Maps this thread or task, and each of its ancestors, to the number of its latest admission. A new
#: task inherits the mapping, and can tell from it which transactions were open around its start.
_latest: ContextVar[dict[Caller, int]] = ContextVar("epochd.admissions")


class TransactionIdentity(NamedTuple):
    """Identifies an open transaction by its database and its server process or SQLite connection.

    PostgreSQL itself supplies both values, because a pooler hides them from the driver.
    """

    database: str
    backend: int


def name_of(database: str) -> str:
    """Returns a PostgreSQL database's name. Its identity also has its server's start time."""
    return database.rpartition(" ")[0]


class Admitted:
    """An admitted transaction.

    The admitting thread or task creates it, and any thread may use it.
    """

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
        #: Whether `Grant.transaction` began the transaction. If so, only `caller` can end it.
        self.is_block = is_block
        self.caller = caller()
        self.identity = identity
        self._is_open: Callable[[], bool] | None = is_open
        self._has_failed = has_failed
        self._number = next(_numbers)
        alive = {other: number for other, number in _latest.get({}).items() if other() is not None}
        _latest.set({**alive, self.caller: self._number})

    def end(self) -> None:
        """Marks the transaction of a `Grant.transaction` block as ended.

        This is needed because some drivers cannot distinguish that transaction from the next one.
        """
        self._is_open = None

    def is_open(self) -> bool:
        return _ask(self._is_open)

    def has_failed(self) -> bool:
        return _ask(self._has_failed)

    def encloses_caller(self) -> bool:
        return _latest.get({}).get(self.caller, -1) >= self._number and self.is_open()

    def blocks(self, identity: TransactionIdentity) -> bool:
        """Whether this transaction holds the fence's lock that transaction `identity` needs."""
        own = self.identity
        return bool(
            own and own.database == identity.database and own != identity and self.is_open()
        )


class Transactions:
    """A set of admitted transactions. Any thread may call the methods."""

    def __init__(self, admitted: Iterable[Admitted] = ()) -> None:
        self._all = set(admitted)

    def add(self, new: Admitted) -> None:
        """Adds `new`, and drops ended transactions.

        Many admissions in one transaction count once.
        """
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
        """Returns the open transactions inside which the calling thread or task runs."""
        return Transactions(one for one in self._all.copy() if one.encloses_caller())

    def callers_blocks(self) -> Transactions:
        own = caller()
        return Transactions(one for one in self._all.copy() if one.is_block and one.caller == own)

    def any_open(self) -> bool:
        return any(one.is_open() for one in self._all.copy())

    def any_interactive(self) -> bool:
        """Whether an open transaction can wait for the application. A pipeline has no identity."""
        return any(one.identity and one.is_open() for one in self._all.copy())

    def any_failed(self) -> bool:
        return any(one.has_failed() for one in self._all.copy())

    def blocker_of(self, identity: TransactionIdentity) -> Admitted | None:
        return next((one for one in self._all.copy() if one.blocks(identity)), None)


def _ask(probe: Callable[[], bool] | None) -> bool:
    try:
        return probe is not None and probe()
    except Exception:
        # Drivers raise for a closed connection, which has no transaction.
        return False
