"""The `Idempotency-Key` of a POST under a task, so that the task's retry does not repeat it.

PUT, PATCH and DELETE get none. They usually set a state, which a replay would not set again.
"""

from __future__ import annotations

import hashlib
from typing import Any
from urllib.parse import urlsplit

from .._lease import Lease

_READS = ("GET", "HEAD", "OPTIONS")
#: These redirects point to a write's result. The others ask for the request again.
_SEE_RESULT = (302, 303)
#: The key reaches the upstream, so it is kept within 64 characters.
_DIGEST_DIGITS = 16


class RequestIntent:
    """One request's entry in the guesses of its block. `body` is None if it is streamed."""

    def __init__(self, lease: Lease | None, request: Any, body: bytes | None) -> None:
        #: The header to add, if any.
        self.headers: dict[str, str] = {}
        self._guesses = lease.request_guesses if lease and request.method not in _READS else None
        if lease is None or self._guesses is None:
            return
        if request.method != "POST" or "idempotency-key" in request.headers or body is None:
            self._sending = self._guesses.begin(None, "")
            return
        url = urlsplit(str(request.url))
        # Ledgers store the digest, so it never changes. It covers the scope, because an upstream's
        # keys are not kept apart by scope.
        head = f"{lease.arguments.scope}\n{url.path or '/'}\n{url.query}\n"
        digest = hashlib.sha256(head.encode() + body).hexdigest()[:_DIGEST_DIGITS]
        self._sending = self._guesses.begin(f"{url.netloc} {digest}".encode(), digest)
        self.headers["Idempotency-Key"] = self._sending.intent

    def end(self, response: Any) -> None:
        """`response` is None if there was none."""
        if self._guesses is None:
            return
        if response is None:
            self._guesses.unanswered(self._sending)
            return
        status, headers = response.status_code, response.headers
        if "epoch-reason" in headers:
            self._guesses.refused(self._sending)
        elif "idempotent-replayed" in headers:
            self._guesses.answered(self._sending, has_written=False)
        elif status < 300 or status in _SEE_RESULT:
            self._guesses.answered(self._sending, has_written=True)
        elif status >= 500:
            # A proxy may have given up on a call that the gateway completes.
            self._guesses.unanswered(self._sending)
        else:
            # Only the gateway knows whether this error counts as done, so the key is used again.
            self._guesses.refused(self._sending)
