"""Gives a job's POST an `Idempotency-Key`, so that a retry of the job does not repeat it.

PUT, PATCH and DELETE get no key. Such a request usually sets a state. If its repetition were
answered with a replay, the state would not be set again.
"""

from __future__ import annotations

import hashlib
from typing import Any
from urllib.parse import urlsplit

from .._guesses import Outcome, guesses_of
from .._lease import Lease

_READS = ("GET", "HEAD", "OPTIONS")
#: 302 and 303 can follow a completed write and point to its result. Other redirects ask the client
#: to repeat the request.
_SEE_RESULT = (302, 303)
#: How many hex digits of the request's digest a generated key contains. The gateway recognises such
#: keys by their form.
_DIGEST_DIGITS = 16


class RequestIntent:
    """Tracks one request in its block's `Guesses`. `body` is None for a streamed request."""

    def __init__(self, lease: Lease | None, request: Any, body: bytes | None) -> None:
        #: The header to add, if any.
        self.headers: dict[str, str] = {}
        self._guesses = guesses_of(lease, "post") if lease and lease.attempt and request.method not in _READS else None
        if lease is None or self._guesses is None:
            return
        url = urlsplit(str(request.url))
        self._server = url.netloc
        self._digest = None
        needs_key = request.method == "POST" and "idempotency-key" not in request.headers
        if needs_key and body is not None:
            # Gateways store this digest in their ledgers, so its computation must never change.
            head = f"{lease.arguments.scope}\n{url.path or '/'}\n{url.query}\n"
            self._digest = hashlib.sha256(head.encode() + body).hexdigest()[:_DIGEST_DIGITS]
        self._begin()

    def _begin(self) -> None:
        assert self._guesses is not None
        self._sending = self._guesses.begin(self._server, self._digest)
        if self._digest is not None:
            self.headers["Idempotency-Key"] = self._sending.intent

    def is_for_earlier_request(self, response: Any) -> bool:
        """Whether `response` replays an earlier request, whose key this request has reused."""
        if self._guesses is None or "idempotent-replayed" not in response.headers:
            return False
        return not self._sending.owns_replay(is_error=response.status_code >= 300)

    def take_next_key(self, replay: Any) -> None:
        self.end(replay)
        self._begin()

    def end(self, response: Any) -> None:
        """Records the request's outcome. `response` is None if no response arrived."""
        if self._guesses is not None:
            self._guesses.end(self._sending, _outcome_of(response))


def _outcome_of(response: Any) -> Outcome:
    if response is None:
        return "unanswered"
    status, headers = response.status_code, response.headers
    if "epoch-reason" in headers:
        return "no_effect"
    if "idempotent-replayed" in headers:
        return "replayed"
    if headers.get("epoch-outcome") == "failed":
        return "failed"
    if status < 300:
        return "written"
    if status >= 500 and "epoch-revision" not in headers:
        # A 5xx without the gateway's header may come from a proxy that timed out, while the gateway
        # still completes the call.
        return "unanswered"
    return "error" if status in _SEE_RESULT else "rejected"
