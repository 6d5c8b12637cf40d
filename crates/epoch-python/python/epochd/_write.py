"""The validated arguments of a guarded write, and the guard's answer."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from typing import Any

from . import _native, _settings
from ._errors import UsageError, translated


@dataclass(frozen=True)
class Admission:
    """The guard's answer to a write that it did not refuse."""

    #: True if this intent took effect before. Skip the write then, and commit.
    replayed: bool
    #: How many writes the scope has admitted, this one included.
    revision: int
    #: On a replay, the outcome that `Grant.finish` stored the first time. SQLite returns an empty
    #: outcome as None.
    outcome: bytes | None = None


@dataclass(frozen=True)
class Executed(Admission):
    """The result of `Grant.execute`. On a replay the statement did not run, and has no rows."""

    #: How many rows the statement changed or returned. It is -1 if SQLAlchemy's ORM has no count.
    rowcount: int = 0
    #: The rows of a `RETURNING` clause or a `SELECT`, in the form that the connection gives them.
    rows: list[Any] = field(default_factory=list)


@dataclass(frozen=True)
class Write:
    scope: str
    intent: str | None
    payload: bytes | str | None
    expected_revision: int | None
    #: The digest of a `Grant.execute`'s statement, and of its parameters if it has no payload.
    statement: bytes | None = None
    #: Whether the guard gets `statement` as the payload's digest.
    presents_statement: bool = False
    #: False if this package makes the reads that the write depends on, and fences them itself.
    needs_barrier: bool = True

    def __post_init__(self) -> None:
        if self.intent is not None:
            intent_id(self.intent)
        if self.payload is not None:
            if self.intent is None:
                raise UsageError("a payload tells retries of one intent apart; give intent= too")
            as_bytes("payload", self.payload)
        if self.expected_revision is not None:
            _settings.whole("expected_revision", self.expected_revision, 0, 2**63 - 1)

    @property
    def digest(self) -> bytes:
        if self.presents_statement and self.statement is not None:
            return self.statement
        return hashlib.sha256(as_bytes("payload", self.payload or b"")).digest()


def intent_id(value: object) -> str:
    checked = _settings.text("intent", value)
    with translated():
        _native.check_intent(checked)
    return checked


def as_bytes(name: str, value: object) -> bytes:
    """Converts `value` to bytes, encoding text as UTF-8."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, str):
        return _settings.text(name, value).encode()
    raise UsageError(
        f"{name} must be bytes or str, not {type(value).__name__}; serialise it the same way "
        "each time, such as with json.dumps(value, sort_keys=True)"
    )
