"""Parses origins and gateway refusals, and builds headers, independently of the HTTP library."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from .._errors import Error, from_gateway
from .tries import Tries

_PORTS = {"http": 80, "https": 443}


def origin_of(url: str) -> str | None:
    """Returns the normalised `scheme://host:port` of `url`, or None if it is not an HTTP URL."""
    try:
        parts = urlsplit(url)
        port = _PORTS[parts.scheme]
        port = port if parts.port is None else parts.port
        host = (parts.hostname or "").encode("idna").decode()
    except (KeyError, ValueError):
        return None
    host = f"[{host}]" if ":" in host else host
    return f"{parts.scheme}://{host}:{port}" if host else None


def headers_for(tries: Tries, method: str, url: str) -> dict[str, str]:
    fields = tries.fields(method, f"{origin_of(url)}{urlsplit(url).path}")
    return {
        f"Epoch-{name.title()}": "true" if value is True else str(value)
        for name, value in fields.items()
    }


def refusal_of(origin: str, status: int, headers: Mapping[str, str], body: bytes) -> Error:
    """Builds the error for a response that has `Epoch-Reason`.

    If the upstream answered 5xx, `body` is the upstream's and not a problem from the gateway.
    """
    reason, call, problem = headers["epoch-reason"], headers.get("epoch-call"), json_object(body)
    if problem.get("reason") != reason:
        advice = f"; find out whether call {call} took effect, and run `epoch-gateway resolve`"
        problem = {"detail": f"{origin} answered {status}{advice if call else ''}"}
    detail = {"status": status, "body": body, "call": call}
    recorded = problem.get("intent_recorded")
    return from_gateway(origin, reason, problem.get("detail"), intent_recorded=recorded, **detail)


def json_object(body: bytes) -> dict[str, Any]:
    """Parses `body` as a JSON object. Returns an empty dict for anything else."""
    try:
        value = json.loads(body)
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}
