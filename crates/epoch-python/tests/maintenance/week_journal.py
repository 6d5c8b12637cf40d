"""What the workers of a maintenance week have tried, and what they were told."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field


class Kind(enum.Enum):
    BARRIER = "a barrier"
    HELD = "a holder's write"
    LATE = "a write with the certificate of a replaced grant"
    BARE = "a write without a certificate"


# The outcomes that the script expects. Any other outcome is the text of an error.
ACKNOWLEDGED = "acknowledged"
REFUSED = "refused"
CHALLENGED = "challenged"
DISCONNECTED = "disconnected"


@dataclass(frozen=True)
class Attempt:
    """One transaction. Its times come from `time.monotonic`."""

    id: str
    worker: int
    kind: Kind
    account: int
    epoch: int
    #: The maintenance step during which the attempt ended.
    step: str
    started: float
    ended: float
    outcome: str


@dataclass
class Journal:
    """Shared by the threads of all workers. Each change is one atomic operation of CPython."""

    attempts: list[Attempt] = field(default_factory=list)
    #: The account and epoch of each grant that a worker has set out to revoke.
    revoked: set[tuple[int, int]] = field(default_factory=set)
    #: The current maintenance step.
    step: str = "start"
