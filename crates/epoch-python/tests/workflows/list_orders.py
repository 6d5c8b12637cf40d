"""What `test_lists.py` asks of a worker. Each connection to a worker runs one order.

The test sends the order as a line of JSON. The worker sends a `Report` for each point that it
reaches, and waits there for an empty line. Its last report has no point.
"""

from __future__ import annotations

import enum
from typing import Any, TypedDict

POSTGRES, SQLITE, FOLDER, GATEWAY = RESOURCES = ("PostgreSQL", "SQLite", "folder", "gateway")
#: A job appends these words to its list, each after a read of the list.
UPDATES = ("draft", "final")
#: A job then takes these named actions, without looking whether it has taken them before.
ACTIONS = ("debit", "credit")


class Bug(str, enum.Enum):
    """A fault that the Python worker brings back, by working around the library."""

    NO_BARRIER = "a job reads a database that has had no barrier"
    UNFENCED_READ = "a read through the gateway raises no fence"
    SHARED_EPOCH = "all steps and attempts of a run share an epoch"
    ONE_INTENT = "the debit and the credit are replayed as one action"
    NO_INTENT = "an action has no name"


class Order(TypedDict, total=False):
    #: "alone" for a whole job, or one of its steps: "begin", "read", "update", "act" or "finish".
    operation: str
    resource: str
    #: The SQLite file, or the URL of the database, folder or gateway.
    address: str
    #: The list's id. Its scope is `jobs/` and the id.
    id: str
    job: str
    attempt: int
    #: Whether the job names the gateway in `barriers`. Without that, its read raises the fence.
    has_barrier: bool
    #: Whether the attempt behaves like a paused process, which has not yet heard of its loss.
    is_unaware: bool
    bug: Bug | None
    handle: str
    step: int
    beside_from: int
    #: The update or the action.
    name: str
    #: The result of the step "read": the list's text, and its revision in a folder.
    reading: tuple[str, int]


class Report(TypedDict, total=False):
    #: "resume", "write" or "commit" before it happens, or "stored" afterwards.
    point: str
    #: At "stored", the word whose write was acknowledged.
    word: str
    result: Any
    error: str
