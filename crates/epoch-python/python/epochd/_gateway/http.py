"""A gateway that serves HTTP, and its barrier."""

from __future__ import annotations

import contextlib
import http.client
import ssl
from typing import NoReturn, TypeVar
from urllib.parse import quote, urlsplit

from .._errors import Error, UsageError, from_gateway
from .._grant import Grant
from .._lease import Lease
from .._settings import Duration, seconds, text
from .http_clients import view_of
from .http_wire import headers_for, json_object, origin_of, refusal_of
from .source import bound_to, unbound
from .tries import WAIT_SECONDS, BarrierTries

HttpClient = TypeVar("HttpClient")

_BARRIER_PATH = "/.epoch/barrier"
#: How much of a barrier's response is read. A receipt or a refusal is far smaller.
_ANSWER_BYTES_MAX = 64 * 1024


class Gateway:
    """An `epoch-gateway` that serves HTTP. It adds grants to clients, and can be in `barriers`.

    Only requests to the scheme, host and port of `url` carry a grant. A barrier is sent under the
    path of `url`, and is retried for `barrier_wait` while an earlier call is in flight or the
    gateway cannot serve. The barrier uses a connection of its own, with `barrier_tls`.
    """

    def __init__(
        self,
        url: str,
        *,
        barrier_wait: Duration = WAIT_SECONDS,
        barrier_tls: ssl.SSLContext | None = None,
        scope_prefix: None = None,
    ) -> None:
        if scope_prefix is not None:
            raise unbound("a Gateway chooses no grant, so it takes no scope_prefix")
        origin = origin_of(text("url", url))
        if origin is None:
            raise UsageError(f"{url!r} is no gateway's URL; write it as in http://127.0.0.1:7680")
        #: The URL as it was given, for a client's `base_url`.
        self.url = url
        self._origin = origin
        self._barrier_wait = seconds("barrier_wait", barrier_wait)
        self._tls = barrier_tls

    def bind(self, grant: Grant, client: HttpClient) -> HttpClient:
        """Returns a view of an httpx or httpx2 client, or a `requests.Session`, bound to `grant`.

        The view's requests to this gateway carry `grant`, whichever thread or task sends them, and
        a refusal raises this package's error. After the grant's block has ended, the gateway
        refuses the view's writes.

        `client` stays as it is. The view shares its connections and cookies, and has a copy of its
        other settings. Closing the view closes nothing.
        """
        view: HttpClient = view_of(client, self._origin, bound_to(grant))
        return view

    def fence(self, client: object) -> NoReturn:
        raise unbound("behind a shared queue, gateway.fence would send another job's grant")

    def __repr__(self) -> str:
        return f"<epochd.Gateway at {self._origin}>"

    def _raise_barrier(self, lease: Lease) -> None:
        tries = BarrierTries(lease, self._barrier_wait)
        while refusal := self._send_barrier(tries):
            tries.overcome(refusal)

    def _send_barrier(self, tries: BarrierTries) -> Error | None:
        prefix = urlsplit(self.url.strip()).path.rstrip("/")
        path = quote(prefix, safe="/%:@!$&'()*+,;=") + _BARRIER_PATH
        url = self._origin + path
        try:
            with contextlib.closing(self._connection(tries.timeout())) as connection:
                connection.request("POST", path, headers=headers_for(tries, "POST", url))
                with connection.getresponse() as answer:
                    body = answer.read(_ANSWER_BYTES_MAX)
        except ssl.SSLCertVerificationError as error:
            raise UsageError(f"{url}: {error}; give its CA in barrier_tls") from error
        except (OSError, http.client.HTTPException) as error:
            return self._unreachable(error)
        headers = {name.lower(): value for name, value in answer.getheaders()}
        if "epoch-reason" in headers:
            return refusal_of(self._origin, answer.status, headers, body)
        if answer.status >= 500:
            return self._unreachable(f"HTTP {answer.status}")
        if answer.status != 200 or json_object(body).get("scope") != tries.lease.arguments.scope:
            raise UsageError(
                f"{url} answered {answer.status} without a receipt; give the URL of "
                "epoch-gateway, not that of its upstream. A resource of your own must answer with "
                '200 and the JSON {"scope": SCOPE}'
            )
        return None

    def _connection(self, timeout: float) -> http.client.HTTPConnection:
        scheme, _, address = self._origin.partition("://")
        if scheme == "https":
            return http.client.HTTPSConnection(address, timeout=timeout, context=self._tls)
        return http.client.HTTPConnection(address, timeout=timeout)

    def _unreachable(self, cause: object) -> Error:
        message = f"the barrier at {self._origin} failed: {cause}; check that the gateway runs"
        return from_gateway(self._origin, "NOT_FORWARDED", message)
