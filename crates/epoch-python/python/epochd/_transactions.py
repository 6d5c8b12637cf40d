"""The caller's own transactions that a grant has admitted."""

from __future__ import annotations

from typing import Callable


class Transactions:
    """Each is a function that says whether it is still open. Any thread may call the methods."""

    def __init__(self) -> None:
        self._probes: dict[int, Callable[[], bool]] = {}
        #: Pruning when the number has doubled keeps many admissions in one transaction linear.
        self._prune_at = 1

    def add(self, is_open: Callable[[], bool]) -> None:
        if len(self._probes) >= self._prune_at:
            for key, probe in self._probes.copy().items():
                if not _says_open(probe):
                    self._probes.pop(key, None)
            self._prune_at = 2 * len(self._probes)
        self._probes[id(is_open)] = is_open

    def any_open(self) -> bool:
        return any(map(_says_open, self._probes.copy().values()))


def _says_open(probe: Callable[[], bool]) -> bool:
    try:
        return probe()
    except Exception:
        # As drivers answer for a closed connection, which has no transaction.
        return False
