"""Hashes a statement and its parameters, to serve as the payload of `Grant.execute`.

Invariant: equal statements have one digest in every process, and guards store that digest. So the
form of a value must never change, and must not depend on an address, a time zone or a hash order.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence, Set
from datetime import date, datetime, time, timedelta, timezone
from enum import Enum
from typing import Any

from ._errors import UsageError
from ._intents import needs_payload
from ._kinds import kinds_of

#: The classes whose `str` gives the whole value, by package and name.
_PRINTED = {
    ("decimal", "Decimal"),
    ("uuid", "UUID"),
    ("pathlib", "PurePath"),
    *(("ipaddress", f"IPv{v}{kind}") for v in "46" for kind in ("Address", "Network")),
}
_BOUNDS = ("lower", "upper", "lower_inc", "upper_inc", "isempty")
#: The attributes that hold the content of a driver's wrappers, and of a t-string.
_PARTS = {
    ("psycopg", "Json"): ("obj",),
    ("psycopg", "Jsonb"): ("obj",),
    ("psycopg", "Binary"): ("obj",),
    ("psycopg2", "Json"): ("adapted",),
    ("psycopg2", "Binary"): ("adapted",),
    ("psycopg2", "Composed"): ("seq",),
    ("psycopg2", "SQL"): ("string",),
    ("psycopg2", "Identifier"): ("strings",),
    ("psycopg2", "Literal"): ("wrapped",),
    ("psycopg2", "Placeholder"): ("name",),
    ("string", "Template"): ("strings", "interpolations"),
    ("string", "Interpolation"): ("value", "format_spec"),
    **{(driver, "Range"): _BOUNDS for driver in ("psycopg", "psycopg2", "asyncpg", "sqlalchemy")},
}


def statement_digest(sql: object, params: object) -> bytes:
    """Raises `UsageError` if a value has no form that is equal in every process."""
    return hashlib.sha256(json.dumps(_form([sql, params or None])).encode()).digest()


def _form(value: Any) -> object:
    """Returns `value` as JSON data. A value that JSON lacks becomes an object with one key."""
    if isinstance(value, Enum):
        return _form(value.value)
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"bytes": hashlib.sha256(bytes(value)).hexdigest()}
    if isinstance(value, Sequence):
        return [_form(item) for item in value]
    if isinstance(value, Mapping):
        return {"map": sorted(map(_form, value.items()), key=json.dumps)}
    if isinstance(value, Set):
        return {"set": sorted(map(_form, value), key=json.dumps)}
    if isinstance(value, datetime) and value.utcoffset() is not None:
        return {"time": value.astimezone(timezone.utc).isoformat()}
    if isinstance(value, (date, time)):
        return {"time": value.isoformat()}
    if isinstance(value, timedelta):
        return {"interval": [value.days, value.seconds, value.microseconds]}
    return _form_by_name(value)


def _form_by_name(value: Any) -> object:
    """Like `_form`, for classes of modules that this package does not import."""
    kinds = kinds_of(value)
    if kinds & _PRINTED:
        return {"printed": str(value)}
    if ("psycopg", "Composable") in kinds:
        return {"sql": value.as_string(None)}
    if wrappers := kinds & _PARTS.keys():
        return {"parts": [_form(getattr(value, name)) for name in _PARTS[min(wrappers)]]}
    if kinds & {("numpy", "ndarray"), ("numpy", "generic")}:
        return _form(value.tolist())
    raise UsageError(needs_payload(type(value)))
