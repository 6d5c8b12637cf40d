"""The caller's own transactions that a grant has admitted."""

from __future__ import annotations

from typing import Callable, NamedTuple


class Place(NamedTuple):
    """Where a PostgreSQL transaction runs, as the server says: a pooler hides that from drivers."""

    database: str
    backend: int


class Transactions:
    """Each is a function that says whether it is still open. Any thread may call the methods."""

    def __init__(self) -> None:
        self._probes: dict[Callable[[], bool], Place | None] = {}
        #: Pruning when the number has doubled keeps many admissions in one transaction linear.
        self._prune_at = 1

    def add(self, is_open: Callable[[], bool], place: Place | None) -> None:
        if len(self._probes) >= self._prune_at:
            for probe in self._probes.copy():
                if not _says_open(probe):
                    self._probes.pop(probe, None)
            self._prune_at = 2 * len(self._probes)
        self._probes[is_open] = place

    def copy(self) -> Transactions:
        copy = Transactions()
        copy._probes = self._probes.copy()
        return copy

    def any_open(self) -> bool:
        return any(map(_says_open, self._probes.copy()))

    def any_blocks(self, place: Place) -> bool:
        """Whether one has locked the fence for which an admission at `place` would wait."""
        return any(
            other and other.database == place.database and other != place and _says_open(probe)
            for probe, other in self._probes.copy().items()
        )


def _says_open(probe: Callable[[], bool]) -> bool:
    try:
        return probe()
    except Exception:
        # As drivers answer for a closed connection, which has no transaction.
        return False
