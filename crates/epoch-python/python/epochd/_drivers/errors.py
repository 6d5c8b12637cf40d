"""Reads the errors of all PostgreSQL drivers, without importing any."""

from __future__ import annotations

#: The status of an aborted transaction, which libpq calls PQTRANS_INERROR.
TRANSACTION_FAILED = 3
#: The SQLSTATEs with which the server ends a session: a termination, a crash or a time-out.
_SESSION_ENDED = ("57P01", "57P02", "57P05", "25P03", "25P04")
_IN_FAILED_TRANSACTION = "25P02"
_CONNECTION_EXCEPTION_CLASS = "08"
#: Parts of the messages with which drivers report a lost connection that has no SQLSTATE.
_LOST = (
    "already closed",
    "connection is closed",
    "connection is lost",
    "network error",
    # psycopg reports this for a COMMIT behind PgBouncer, which adds its own error to the server's.
    "results from command",
    "server closed the connection",
)


def diagnose(error: BaseException) -> tuple[str, str | None]:
    """Returns a driver error's SQLSTATE and DETAIL, even if Django or SQLAlchemy wrapped it."""
    error = _unwrapped(error)
    if _package(error) == "pg8000" and error.args and isinstance(error.args[0], dict):
        return error.args[0].get("C", ""), error.args[0].get("D")
    diagnostics = getattr(error, "diag", None)
    if diagnostics is not None:
        return diagnostics.sqlstate or "", diagnostics.message_detail
    return getattr(error, "sqlstate", None) or "", getattr(error, "detail", None)


def is_aborted(error: BaseException) -> bool:
    """Whether a statement failed because an earlier error had aborted its transaction."""
    return diagnose(error)[0] == _IN_FAILED_TRANSACTION


def is_disconnect(error: BaseException) -> bool:
    """Whether the connection to PostgreSQL was lost, or the server terminated its session."""
    if _package(error) == "sqlalchemy" and getattr(error, "connection_invalidated", False):
        return True
    error = _unwrapped(error)
    if _package(error) not in ("psycopg", "psycopg2", "asyncpg", "pg8000"):
        return False
    if state := diagnose(error)[0]:
        return state in _SESSION_ENDED or state.startswith(_CONNECTION_EXCEPTION_CLASS)
    # libpq's own failures are recognised by their class, because their text depends on its version
    # and the locale.
    return type(error).__name__ == "OperationalError" or any(s in str(error) for s in _LOST)


def _unwrapped(error: BaseException) -> BaseException:
    while error.__cause__ is not None and _package(error) in ("django", "sqlalchemy"):
        error = error.__cause__
    return error


def _package(error: BaseException) -> str:
    return type(error).__module__.split(".")[0]
