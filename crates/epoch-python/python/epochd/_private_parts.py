"""Lists the private or undocumented parts of other libraries that this package relies on.

Architecture invariant: a part is listed here only if the library has no public equivalent, and code
that uses it calls a check here before anything is admitted or sent. Otherwise a library could stop
calling a hook, and a guarantee would be lost without any error.
"""

from __future__ import annotations

import functools
import gc
import sys
from types import SimpleNamespace
from typing import Callable

from ._errors import UsageError

#: For each module, the supported versions, and the highest major version among them.
_LIBRARIES = {
    "agents": ("openai-agents 0.30 to 0.33", 0),
    "asyncpg": ("asyncpg 0.32", 0),
    "django": ("Django 4.2 to 6.1", 6),
    "httpx": ("httpx 0.28 and 0.29", 0),
    "httpx2": ("httpx2 2.18 and 2.19", 2),
    "psycopg": ("psycopg 3.2 and 3.3", 3),
    "psycopg2": ("psycopg2 2.9", 2),
    "psycopg_pool": ("psycopg-pool 3", 3),
    "sqlalchemy": ("SQLAlchemy 2.0 and 2.1", 2),
}

_SIGN_EACH_HOP = "sign each hop and send it again, which event hooks cannot do"
_RECREATE_SAVEPOINTS = "recreate the savepoints of open blocks after a refusal"
_BYPASS_QUERY_LOG = "query as Django's cursor does, but without the certificate in its query log"
_OPEN_SPARE = "open a barrier's connection outside a pool that has none left"

#: For each class or module, the attributes in use. Each reason completes "epochd needs it to".
PARTS = {
    "agents.MCPServer": {
        # The public `failure_error_function` can be given only to a server's constructor.
        "_get_failure_error_function": "end the agent's run when the grant is lost",
    },
    "asyncpg.Connection": {
        "_top_xact": "tell an admitted transaction from the next one",
        # This method is public. It is checked because asyncpg has it only from version 0.29.
        "add_query_logger": "notice that an error has aborted an admitted transaction",
    },
    "asyncpg.PoolConnectionProxy": {
        "_con": "follow a transaction on the connection behind a pool's proxy",
    },
    "asyncpg.Transaction": {
        "_id": f"mark an admitted transaction, and {_RECREATE_SAVEPOINTS}",
        "_state": _RECREATE_SAVEPOINTS,
    },
    "django.Atomic": {
        "_from_testcase": "tell a TestCase's transaction from the application's",
    },
    "django.DatabaseWrapper": {
        "atomic_blocks": "tell a TestCase's transaction from the application's",
        "close_if_health_check_failed": _BYPASS_QUERY_LOG,
        "ensure_connection": _BYPASS_QUERY_LOG,
        "in_atomic_block": "know whether the application has begun a transaction",
        "savepoint_ids": _RECREATE_SAVEPOINTS,
        "set_rollback": "tell a requested rollback from one after a failed save",
        "validate_no_broken_transaction": _BYPASS_QUERY_LOG,
        "validate_thread_sharing": _BYPASS_QUERY_LOG,
        "wrap_database_errors": _BYPASS_QUERY_LOG,
    },
    "httpx.Client": {"_send_single_request": _SIGN_EACH_HOP},
    "httpx2.Client": {"_send_single_request": _SIGN_EACH_HOP},
    "psycopg.Connection": {
        "_num_transactions": "know whether the application is inside a transaction block",
        "lock": "keep other threads and tasks off the connection during a pipeline",
        "wait": "see a transaction end, for which psycopg has no hook",
    },
    "psycopg.Transaction": {
        # Before Python 3.11, the garbage collector finds only a block's `__dict__`, which lacks the
        # public property `savepoint_name`.
        "_savepoint_name": _RECREATE_SAVEPOINTS,
        "_stack_index": _RECREATE_SAVEPOINTS,
    },
    "psycopg2.connection": {
        "binary_types": "store the cursor that shows when a transaction ends",
    },
    "psycopg_pool.ConnectionPool": {
        "connection_class": _OPEN_SPARE,
        "conninfo": _OPEN_SPARE,
        "kwargs": _OPEN_SPARE,
    },
    "sqlalchemy.ColumnProperty": {
        "strategy_key": "leave out the attributes of query_expression when it reloads objects",
    },
    "sqlalchemy.NestedTransaction": {
        "_previous_nested": _RECREATE_SAVEPOINTS,
        "_savepoint": _RECREATE_SAVEPOINTS,
    },
    "sqlalchemy.Session": {
        "_warn_on_events": "leave objects alone while a flush runs mapper events",
    },
    # SQLAlchemy 2.1 has the public `Session.binds` instead.
    "sqlalchemy.Session of 2.0": {
        "_Session__binds": "find the engine of a session that has only `binds`",
    },
    "sqlalchemy.SessionTransaction": {
        "_connections": "know which connections a session's transaction uses",
    },
    "sqlalchemy.orm.session": {
        "_sessions": "reload the objects of the sessions that use an admitted connection",
    },
}

#: The message that the `mcp` package makes up for an HTTP error, such as a proxy's 504. Only this
#: text tells that error from a tool's own. It cannot be checked here, so only a test covers it.
MCP_HTTP_ERROR = "Server returned an error response"


def require_parts(owner_name: str, owner: object) -> None:
    """Raises if `owner` lacks one of its `PARTS`, or its library has a later major version."""
    library = owner_name.partition(".")[0]
    major = sys.modules[library].__version__.partition(".")[0]
    if not major.isdecimal() or int(major) > _LIBRARIES[library][1]:
        raise unsupported(library, "is newer than this package")
    for name, reason in PARTS[owner_name].items():
        if not hasattr(owner, name):
            cause = f"has no `{name}` in {owner_name}, and epochd needs it to {reason}"
            raise unsupported(library, cause)


def unsupported(library: str, cause: str) -> UsageError:
    return UsageError(
        f"{library} {sys.modules[library].__version__} {cause}; epochd supports "
        f"{_LIBRARIES[library][0]}, so install such a version, or upgrade epochd"
    )


def other_references(read: Callable[[], object]) -> int:
    """Returns how many references an object has, apart from the attribute that `read` returns."""
    _require_reference_counts()
    holder = SimpleNamespace(only=object())
    return _count(read) - _count(lambda: holder.only)


@functools.cache
def require_referrers() -> None:
    """Raises unless `gc.get_referrers` finds what holds an object."""
    holder: list[object] = [[]]
    referrers = gc.get_referrers(holder[0]) if hasattr(gc, "get_referrers") else []
    if not any(found is holder for found in referrers):
        raise _unsupported_interpreter("find an object's referrers")


@functools.cache
def _require_reference_counts() -> None:
    holder = SimpleNamespace(once=object(), twice=object())
    holder.again = holder.twice
    can_count = hasattr(sys, "getrefcount")
    if not can_count or _count(lambda: holder.twice) != _count(lambda: holder.once) + 1:
        raise _unsupported_interpreter("count references")


def _count(read: Callable[[], object]) -> int:
    return sys.getrefcount(read())


def _unsupported_interpreter(ability: str) -> UsageError:
    return UsageError(
        f"this interpreter cannot {ability}, which epochd needs to follow this driver's "
        "transactions; epochd supports CPython 3.9 to 3.15, so use such a version"
    )
