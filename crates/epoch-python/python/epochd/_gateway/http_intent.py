"""The `Idempotency-Key` of a POST under a task, so that the task's retry does not repeat it.

PUT, PATCH and DELETE get none. They usually set a state, which a replay would not set again.
"""

from __future__ import annotations

import hashlib
from typing import Any
from urllib.parse import urlsplit

from .._guesses import Outcome
from .._lease import Lease

_READS = ("GET", "HEAD", "OPTIONS")
#: These redirects can point to a write's result. The others ask for the request again.
_SEE_RESULT = (302, 303)
#: The gateway knows a guess by the form of its id.
_DIGEST_DIGITS = 16


class RequestIntent:
    """One request's entry in the guesses of its block. `body` is None if it is streamed."""

    def __init__(self, lease: Lease | None, request: Any, body: bytes | None) -> None:
        #: The header to add, if any.
        self.headers: dict[str, str] = {}
        self._guesses = lease.request_guesses if lease and request.method not in _READS else None
        if lease is None or self._guesses is None:
            return
        url = urlsplit(str(request.url))
        self._server = url.netloc
        self._digest = None
        needs_key = request.method == "POST" and "idempotency-key" not in request.headers
        if needs_key and body is not None:
            # Ledgers store the digest, so it never changes.
            head = f"{lease.arguments.scope}\n{url.path or '/'}\n{url.query}\n"
            self._digest = hashlib.sha256(head.encode() + body).hexdigest()[:_DIGEST_DIGITS]
        self._begin()

    def _begin(self) -> None:
        assert self._guesses is not None
        self._sending = self._guesses.begin(self._server, self._digest)
        if self._digest is not None:
            self.headers["Idempotency-Key"] = self._sending.intent

    def is_for_earlier_request(self, response: Any) -> bool:
        """Whether `response` replays the request whose key this one has borrowed."""
        if self._guesses is None or "idempotent-replayed" not in response.headers:
            return False
        return not self._sending.owns_replay(is_error=response.status_code >= 300)

    def take_next_key(self, replay: Any) -> None:
        self.end(replay)
        self._begin()

    def end(self, response: Any) -> None:
        """`response` is None if there was none."""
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
        # A proxy may have given up on a call that the gateway completes.
        return "unanswered"
    return "error" if status in _SEE_RESULT else "rejected"
