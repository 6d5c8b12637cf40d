"""Checks that other libraries still have the private attributes that this package relies on.

Architecture invariant: code that uses such an attribute calls a check here before anything is
admitted or sent. Otherwise a library could stop calling a hook, and a guarantee would be lost
without any error.
"""

from __future__ import annotations

import functools
import gc
import sys
from types import SimpleNamespace

from ._errors import UsageError

#: For each module, the supported versions, and the highest major version among them.
_LIBRARIES = {
    "agents": ("openai-agents 0.30", 0),
    "asyncpg": ("asyncpg 0.32", 0),
    "django": ("Django 4.2 to 6.1", 6),
    "httpx": ("httpx 0.28 and 0.29", 0),
    "httpx2": ("httpx2 2.18", 2),
    "psycopg": ("psycopg 3.2 and 3.3", 3),
    "psycopg2": ("psycopg2 2.9", 2),
    "sqlalchemy": ("SQLAlchemy 2.0 and 2.1", 2),
}


def require_parts(library: str, owner: object, *names: str) -> None:
    """Raises if `owner` lacks one of the attributes, or the library has a later major version."""
    major = sys.modules[library].__version__.partition(".")[0]
    if not major.isdecimal() or int(major) > _LIBRARIES[library][1]:
        raise unsupported(library, "is newer than this package")
    for name in names:
        if not hasattr(owner, name):
            raise unsupported(library, f"has no `{name}`")


def unsupported(library: str, cause: str) -> UsageError:
    return UsageError(
        f"{library} {sys.modules[library].__version__} {cause}; epochd supports "
        f"{_LIBRARIES[library][0]}, so install such a version, or upgrade epochd"
    )


def other_references(holder: object, name: str) -> int:
    """Returns how many references an attribute's value has, apart from that attribute."""
    _require_reference_counts()
    return _count(holder, name) - _count(SimpleNamespace(only=object()), "only")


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
    if not hasattr(sys, "getrefcount") or _count(holder, "twice") != _count(holder, "once") + 1:
        raise _unsupported_interpreter("count references")


def _count(holder: object, name: str) -> int:
    return sys.getrefcount(getattr(holder, name))


def _unsupported_interpreter(ability: str) -> UsageError:
    return UsageError(
        f"this interpreter cannot {ability}, which epochd needs to follow this driver's "
        "transactions; epochd supports CPython 3.9 to 3.13, so use such a version"
    )
