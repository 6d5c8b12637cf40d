"""Native calls whose answer is JSON, in the form of the HTTP API."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import datetime, timezone
from typing import Any

from ._blocking import result
from ._calls import calls
from ._errors import Error, translated
from ._reply import Reply


def started(start: Callable[[int], None]) -> Reply:
    """Calls `start` with a new ticket, and returns the ticket's reply."""
    ticket, reply = calls().expect()
    try:
        with translated():
            start(ticket)
    except Error:
        # The native call did not start, so settle its ticket here, or the ticket's reply would
        # leak.
        calls().runtime.post(ticket, 0)
        raise
    return reply


async def json_answer(start: Callable[[int], None]) -> Any:
    return json.loads(await result(started(start)))


def time_of(ms: int) -> datetime:
    return datetime.fromtimestamp(ms / 1000, timezone.utc)
