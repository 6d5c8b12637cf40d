"""The `Idempotency-Key` of a POST under a task, so that the task's retry does not repeat it.

PUT, PATCH and DELETE get none. They usually set a state, which a replay would not set again.
"""

from __future__ import annotations

import hashlib
from typing import Any
from urllib.parse import urlsplit

from .._guesses import Guesses
from .._lease import Lease

_READS = ("GET", "HEAD", "OPTIONS")
#: These redirects point to a write's result, or to a login. The others ask for the request again.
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
        self._digest = digest
        self._begin(self._guesses, f"{url.netloc} {digest}".encode())

    def _begin(self, guesses: Guesses, call: bytes | None) -> None:
        self._sending = guesses.begin(call, self._digest)
        self.headers["Idempotency-Key"] = self._sending.intent

    def is_for_earlier_request(self, response: Any) -> bool:
        """Whether `response` replays the request whose key this one has borrowed."""
        if self._guesses is None or "idempotent-replayed" not in response.headers:
            return False
        return not self._sending.owns_replay(is_failure=response.status_code >= 300)

    def take_next_key(self) -> None:
        assert self._guesses is not None
        self._guesses.answered(self._sending, has_written=False)
        self._begin(self._guesses, self._sending.call)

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
        elif status < 300:
            self._guesses.answered(self._sending, has_written=True)
        elif status in _SEE_RESULT:
            self._guesses.ended_unclearly(self._sending, "failed", has_written=True)
        elif status >= 500 and "epoch-revision" not in headers:
            # A proxy may have given up on a call that the gateway completes.
            self._guesses.unanswered(self._sending)
        elif self._sending.unanswered_at is not None or self._sending.borrowed_from:
            # A proxy's error says nothing about the earlier request with this key.
            self._guesses.refused(self._sending)
        else:
            # Only the gateway knows whether this error counts as done.
            self._guesses.ended_unclearly(self._sending, "failed", has_written=False)
