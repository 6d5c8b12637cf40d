"""State that a forked child must not share with its parent.

Architecture invariant: the package notices a fork only by the process id. `os.register_at_fork`
would miss a host that forks in C, as uWSGI does.
"""

from __future__ import annotations

import os
from typing import Callable, Generic, TypeVar

Value = TypeVar("Value")


class PerProcess(Generic[Value]):
    """Gives each process its own result of `make`, which runs when the process first needs it.

    There is no lock, because a fork could copy it while another thread holds it. So racing threads
    may each run `make`, but all of them get the same result.
    """

    def __init__(self, make: Callable[[], Value]) -> None:
        self._make = make
        #: A child keeps its parent's value, because freeing it could close shared connections.
        self._by_process_id: dict[int, Value] = {}

    def own(self) -> Value:
        process_id = os.getpid()
        if process_id in self._by_process_id:
            return self._by_process_id[process_id]
        return self._by_process_id.setdefault(process_id, self._make())

    def peek(self) -> Value | None:
        """Like `own`, but returns None if this process has not made its value."""
        return self._by_process_id.get(os.getpid())
