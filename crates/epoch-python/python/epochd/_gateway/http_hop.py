"""One request to a gateway, with all its tries, in any supported HTTP library."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Iterator
from typing import Any

from .._errors import Error
from .._lease import Lease
from .call import Call, warn_of_failure
from .http_wire import headers_for, origin_of, refusal_of
from .tries import WAIT_SECONDS

_READS = ("GET", "HEAD", "OPTIONS")
#: The errors with which httpx, requests and urllib3 report that they got no connection.
_UNCONNECTED = {
    "ConnectError",
    "ConnectTimeout",
    "NameResolutionError",
    "NewConnectionError",
    "PoolTimeout",
}


class Hop(Call):
    """A redirect leads to a new hop. `body` is None for a stream, which cannot be sent again."""

    def __init__(self, lease: Lease, request: Any, body: bytes | None) -> None:
        self._request = request
        self._url = str(request.url)
        self._origin = str(origin_of(self._url))
        self._is_streamed = body is None
        # After an equal call has ended, the gateway would forward an unnamed write a second time.
        # Under a task, it forwards no such write.
        intent = request.headers.get("idempotency-key")
        may_wait = intent is not None or lease.task is not None or request.method in _READS
        super().__init__(lease, WAIT_SECONDS if may_wait else 0, _digest_of(request, body), intent)

    @contextlib.contextmanager
    def signed(self) -> Iterator[None]:
        """Returns a block in which the request has the fields of its next try."""
        request, own = self._request, self._request.headers
        request.headers = own.copy()
        try:
            # A read with a certificate is fenced, but a grant that has ended may still read.
            if self.may_write or request.method not in _READS:
                request.headers.update(headers_for(self, request.method, self._url))
            yield
        except BaseException as error:
            if not _is_unconnected(error):
                self.record_no_answer()
            raise
        finally:
            request.headers = own

    def accepts(self, response: Any) -> bool:
        """Records the response, unless it is a refusal."""
        marks = response.headers
        if "epoch-reason" in marks:
            return False
        if response.status_code >= 500 and "epoch-revision" not in marks:
            # A proxy may have given up on a call that the gateway completes.
            self.record_no_answer()
        self.record_answer(self._origin, marks.get("epoch-step"))
        # `epoch-outcome` is no proof, as it is also set on an error that the API itself replays.
        if "idempotent-replayed" in marks and "epoch-detail" in marks:
            call = f"a {self._request.method} to {self._origin}"
            warn_of_failure(self.lease, call, marks["epoch-detail"])
        return True

    def refusal_in(self, response: Any, body: bytes) -> Error:
        """Returns the refusal for `overcome`, or raises it if the request cannot be sent again."""
        refusal = refusal_of(self._origin, response.status_code, response.headers, body)
        if self._is_streamed:
            raise self.error_for(refusal)
        return refusal


def _digest_of(request: Any, body: bytes | None) -> str:
    """Leaves out a stream, and a multipart body, whose boundary changes in each repetition."""
    is_multipart = request.headers.get("content-type", "").startswith("multipart/")
    digest = hashlib.sha256(f"{request.method} {request.url}\n".encode())
    if body is not None and not is_multipart:
        digest.update(body)
    return digest.hexdigest()


def _is_unconnected(error: BaseException) -> bool:
    # requests wraps the error of urllib3, which has the cause in `reason`.
    reason = getattr(error.args[0], "reason", None) if error.args else None
    return bool({type(error).__name__, type(reason).__name__} & _UNCONNECTED)
