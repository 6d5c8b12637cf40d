"""Hold a scope of an epochd cluster, and have the database refuse a late write.

with epochd.connect(barriers=[connection]) as client, client.grant("reports/x", wait=30) as g:
    with g.transaction(connection):
        connection.execute("UPDATE report SET body = 'final' WHERE id = 'x'")
"""

from . import _native, sqlite
from ._attempt import attempt
from ._client import Client, connect
from ._current import current_grant
from ._errors import (
    AttemptReplaced,
    CallInDoubt,
    CallInFlight,
    CannotVerify,
    CertificateInvalid,
    Denied,
    EpochForked,
    Error,
    EventsMissed,
    FenceDamaged,
    GrantLost,
    HttpAnswer,
    IncarnationVoid,
    IntentReused,
    NotForwarded,
    NotReady,
    ObjectNotFound,
    Refused,
    RevisionMismatch,
    ScopeHeld,
    Superseded,
    Unavailable,
    UsageError,
)
from ._fenced import fenced
from ._gateway.http import Gateway
from ._gateway.tools import fence_tools
from ._grant import Grant, Lost
from ._hold import Hold, HoldAll
from ._objects.granted import Objects
from ._objects.store import Listing, ObjectContent, ObjectInfo, ObjectReader, ObjectStore, Swept
from ._records import Record, RecordChange, RecordInfo
from ._scopes import ScopeList, ScopeState
from ._template import scope
from ._verifier import Certificate, Verifier, admit
from ._watch import Event, Follower, Holding, Watch
from ._write import Admission, Executed

__version__ = _native.VERSION

__all__ = [
    "Admission",
    "AttemptReplaced",
    "CallInDoubt",
    "CallInFlight",
    "Certificate",
    "CertificateInvalid",
    "Client",
    "Denied",
    "EpochForked",
    "Error",
    "Event",
    "EventsMissed",
    "Executed",
    "FenceDamaged",
    "Follower",
    "Gateway",
    "Grant",
    "GrantLost",
    "Hold",
    "HoldAll",
    "Holding",
    "HttpAnswer",
    "IncarnationVoid",
    "IntentReused",
    "Listing",
    "Lost",
    "CannotVerify",
    "NotForwarded",
    "NotReady",
    "ObjectContent",
    "ObjectInfo",
    "ObjectNotFound",
    "ObjectReader",
    "ObjectStore",
    "Objects",
    "Record",
    "RecordChange",
    "RecordInfo",
    "Refused",
    "RevisionMismatch",
    "ScopeHeld",
    "ScopeList",
    "ScopeState",
    "Superseded",
    "Swept",
    "Unavailable",
    "UsageError",
    "Verifier",
    "Watch",
    "admit",
    "attempt",
    "connect",
    "current_grant",
    "fence_tools",
    "fenced",
    "scope",
    "sqlite",
]
