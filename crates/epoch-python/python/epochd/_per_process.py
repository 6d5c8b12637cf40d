"""State that a forked child must not share with its parent.

Architecture invariant: the package notices a fork only through `PerProcess`, and that relies on the
process id. `os.register_at_fork` alone would miss a host that forks in C, as uWSGI does.
"""

from __future__ import annotations

import os
from typing import Callable, Generic, TypeVar

Value = TypeVar("Value")

#: An entry for each fork that led to this process. After enough forks, a child gets the id of an
#: ancestor that has exited.
_forks: list[None] = []
os.register_at_fork(after_in_child=lambda: _forks.append(None))


def _process() -> tuple[int, int]:
    return os.getpid(), len(_forks)


class PerProcess(Generic[Value]):
    """Gives each process its own result of `make`, which runs when the process first needs it.

    There is no lock, because a fork could copy it while another thread holds it. So racing threads
    may each run `make`, but all of them get the same result.
    """

    def __init__(self, make: Callable[[], Value]) -> None:
        self._make = make
        #: A child keeps its parent's value, because freeing it could close shared connections.
        self._by_process: dict[tuple[int, int], Value] = {}

    def own(self) -> Value:
        process = _process()
        if process in self._by_process:
            return self._by_process[process]
        return self._by_process.setdefault(process, self._make())

    def peek(self) -> Value | None:
        """Like `own`, but returns None if this process has not made its value."""
        return self._by_process.get(_process())
