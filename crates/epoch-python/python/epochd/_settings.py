"""Validates arguments and environment variables, and converts them for the native module."""

from __future__ import annotations

import functools
import math
import os
import re
from collections.abc import Iterable, Iterator
from datetime import timedelta
from itertools import islice
from typing import Union

from . import _native
from ._arguments import PemFile
from ._errors import UsageError, translated
from ._threads import refuse_workflow_code

#: Seconds, a timedelta, or text such as "30s".
Duration = Union[float, timedelta, str]
Path = Union[str, "os.PathLike[str]"]

ENDPOINTS_DEFAULT = "127.0.0.1:7600,127.0.0.1:7601,127.0.0.1:7602"
#: The cluster's bound for TTLs, waits, stall limits and lock delays.
_SECONDS_MAX = 24 * 3600
#: How much of a PEM file is read. No certificate chain or set of CAs is this large.
_FILE_BYTES_MAX = 1 << 20
#: Each signature comes from a voter, and a cluster has at most this many voters.
_SIGNATURES_MAX = 9
#: The most scopes that the cluster grants in one call.
_SCOPES_AT_ONCE_MAX = 64
#: How many parsed sets are kept. Calls with the same names share one, however many of them wait.
_SCOPE_SETS_MAX = 32
#: The highest attempt and the highest position of a step. JSON holds no larger whole number.
_NUMBER_MAX = 2**53 - 1


def seconds(name: str, value: Duration, least: float = 0, days_max: int = 1) -> float:
    """Converts a duration to seconds, and checks its range. Text without a unit is in seconds."""
    if isinstance(value, timedelta):
        result = value.total_seconds()
    elif isinstance(value, str):
        try:
            result = float(value.lstrip("\ufeff"))
        except ValueError:
            with translated():
                result = _native.parse_duration(name, value)
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        result = value
    else:
        raise UsageError(f'{name}={value!r} is not a duration; give seconds, a timedelta or "30s"')
    if not least <= result <= days_max * _SECONDS_MAX:
        most = "24 h" if days_max == 1 else f"{days_max} days"
        raise UsageError(f"{name}={value!r} is out of range; give from {least:g} s to {most}")
    return float(result)


def wait(value: Duration) -> float:
    """Converts a wait to seconds. The result is infinite for a wait without a limit."""
    if value == math.inf or (isinstance(value, str) and value.strip().lower() == "forever"):
        return math.inf
    try:
        return seconds("wait", value)
    except UsageError as error:
        raise UsageError(f'{error}; for no limit, give "forever"', error.detail) from None


def text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise UsageError(f"{name} must be a str, not {type(value).__name__}")
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise UsageError(f"{name}={value!r} is not valid Unicode: {error.reason}") from None
    return value


def texts(name: str, value: str | Iterable[str]) -> list[str]:
    """Converts a string, or an iterable of strings, to a validated list."""
    values = value if isinstance(value, Iterable) and not isinstance(value, str) else [value]
    return [text(name, item) for item in values]


def whole(name: str, value: object, least: int, most: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not least <= value <= most:
        raise UsageError(f"{name}={value!r} must be a whole number from {least} to {most}")
    return value


def position(name: str, value: object) -> int:
    return whole(name, value, 1, _NUMBER_MAX)


def attempt_number(value: object) -> int:
    """Validates an attempt's number, which may be text from a variable or a message attribute."""
    if isinstance(value, str) and re.fullmatch(r"\s*\d{1,20}\s*", value):
        value = int(value.strip())
    if value == 0:
        raise UsageError("attempts count from 1; if the job system counts retries from 0, add 1")
    return whole("attempt", value, 1, _NUMBER_MAX)


def holder(value: object) -> str | None:
    if value == "":
        raise UsageError("holder is empty; give a name, or leave it out")
    return None if value is None else text("holder", value)


def pin(given: str | Iterable[str] | None) -> str | None:
    """Returns the pins in `given`, or else those in `EPOCH_PIN`, as one comma-separated text."""
    if given is None:
        return os.environ.get("EPOCH_PIN", "").strip() or None
    return ",".join(texts("pin", given)).strip()


def scope(value: object) -> str:
    checked = text("scope", value)
    with translated():
        _native.check_scope(checked)
    return checked


def scope_set(value: object) -> _native.ScopeSet:
    """Parses the scopes of `Client.grant_any`. An endless generator is read only to the limit."""
    most, rest = _native.SCOPE_SET_MAX, _names(value, "grant_any")
    names = tuple(islice(rest, most + 1))
    try:
        # Repetitions do not count towards the limit.
        while len(names) > most and len(names := tuple(dict.fromkeys(names))) <= most:
            names += tuple(islice(rest, most + 1))
        hash(names)
    except TypeError:
        texts("each scope", names)  # type: ignore[arg-type]
        raise
    return _parsed_set(names)


@functools.lru_cache(maxsize=_SCOPE_SETS_MAX)
def _parsed_set(names: tuple[object, ...]) -> _native.ScopeSet:
    with translated():
        return _native.ScopeSet([text("each scope", name) for name in names])


def scope_list(value: object) -> list[str]:
    """Validates the scopes of `Client.grant_all`."""
    scopes = [scope(name) for name in islice(_names(value, "grant_all"), _SCOPES_AT_ONCE_MAX + 1)]
    if not 1 <= len(scopes) <= _SCOPES_AT_ONCE_MAX:
        count = f"more than {_SCOPES_AT_ONCE_MAX}" if scopes else "no"
        raise UsageError(f"grant_all() got {count} scopes; give 1 to {_SCOPES_AT_ONCE_MAX}")
    if len(set(scopes)) < len(scopes):
        raise UsageError(f"{max(scopes, key=scopes.count)!r} is repeated; give each scope once")
    return scopes


def _names(value: object, call: str) -> Iterator[object]:
    # A str is iterable too, and would pass for one scope for each of its characters.
    if isinstance(value, (str, bytes)) or not isinstance(value, Iterable):
        raise UsageError(
            f"{call}() takes a list of scopes, not a {type(value).__name__}; for one scope, call "
            "grant()"
        )
    return iter(value)


def signatures(value: object) -> int:
    return whole("signatures", value, 1, _SIGNATURES_MAX)


def handle(value: object) -> str:
    """Like `text`, but no error shows the value, because a handle contains the session's id."""
    if not isinstance(value, str):
        raise UsageError(
            f"handle must be the str that Grant.detach() has returned, not {type(value).__name__}"
        )
    # A lone surrogate becomes "?", which the handle's parser refuses.
    return value.encode(errors="replace").decode()


def endpoints(given: str | Iterable[str] | None) -> list[str]:
    if given is None:
        given = _variable("ENDPOINTS") or ENDPOINTS_DEFAULT
    joined = " ".join(texts("endpoints", given))
    return joined.replace("\ufeff", "").replace(",", " ").split()


def path(name: str, given: Path | None) -> str | None:
    """Returns the path in `given`, or else the path in the variable `EPOCHCTL_<NAME>`."""
    if given is not None and not isinstance(given, (str, bytes, os.PathLike)):
        raise UsageError(f"{name} must be a path, not {type(given).__name__}")
    found = _variable(name.upper()) if given is None else os.fsdecode(given)
    # The path is made absolute, because the file is read again later, perhaps after a chdir.
    return None if found is None else os.path.abspath(os.path.expanduser(found))


def trust_file(given: Path) -> str:
    """Checks that the file can be stored. A later failure to store it would go unnoticed."""
    found = str(path("trust_file", given))
    folder = os.path.dirname(os.path.realpath(found))
    if not os.path.isdir(folder) or not os.access(folder, os.W_OK):
        raise UsageError(
            f"trust_file cannot be stored in {folder!r}; create that folder, and let this user "
            "write to it"
        )
    return found


def pem_file(name: str, given: Path | None) -> PemFile | None:
    found = path(name, given)
    if found is None:
        return None
    try:
        with open(found, "rb") as file:
            return PemFile(found, file.read(_FILE_BYTES_MAX))
    except OSError as error:
        # Do not print the value if it is PEM text: it may be a private key given in place of a
        # path.
        shown = "that text" if "-----BEGIN" in found else repr(found)
        raise UsageError(
            f"cannot read {shown}: {error.strerror}; "
            f"give the path of a PEM file as {name}= or in EPOCHCTL_{name.upper()}"
        ) from None
    except Exception:
        # Temporal's sandbox forbids `open` in workflow code.
        refuse_workflow_code()
        raise


def identity(cert: Path | None, key: Path | None) -> tuple[PemFile, PemFile] | None:
    chain, secret = pem_file("cert", cert), pem_file("key", key)
    if chain is not None and secret is not None:
        return chain, secret
    if chain is not None or secret is not None:
        raise UsageError(
            "a certificate is used with its key; "
            "give both cert= and key= (EPOCHCTL_CERT and EPOCHCTL_KEY)"
        )
    return None


def _variable(name: str) -> str | None:
    """Reads `EPOCHCTL_<name>`. An empty variable counts as unset, as it does for epochctl."""
    return os.environ.get(f"EPOCHCTL_{name}", "").strip() or None
