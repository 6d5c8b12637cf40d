"""The hooks in httpx, httpx2 and requests.

They run for each hop, below the client's auth. These libraries copy a request's headers into its
redirect, so the certificate is on a request only while it is being sent.
"""

from __future__ import annotations

import contextlib
import functools
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, cast

from .._current import current_lease
from .._drivers import kinds_of
from .._errors import CallInFlight, UsageError
from .call import BARRIER_PAUSE_SECONDS, BARRIER_WAIT_SECONDS, refused
from .http_wire import headers_for, origin_of, refusal_of

if TYPE_CHECKING:
    import requests

#: The scope prefix of each gateway that a client is fenced for, by origin.
Origins = dict[str, str]

#: Marks a request to another origin, in a field that its redirects inherit. Without it, any site
#: could redirect a request to the gateway, and so write under the worker's grant.
_FOREIGN = "epochd.foreign"


def origins_of(client: Any) -> Origins:
    """The client's gateways. The first call installs the hooks."""
    if hasattr(client, "_epochd_origins"):
        return cast(Origins, client._epochd_origins)
    kinds, origins = kinds_of(client), Origins()
    is_async = kinds & {("httpx", "AsyncClient"), ("httpx2", "AsyncClient")}
    if is_async or kinds & {("httpx", "Client"), ("httpx2", "Client")}:
        # Not `event_hooks`: they do not see a request fail, and cannot send it again.
        send: Any = _send_httpx_async if is_async else _send_httpx
        client._send_single_request = functools.partial(send, origins, client._send_single_request)
    elif ("requests", "Session") in kinds:
        # Not `mount`: it matches by prefix, and would compete with the user's adapters.
        get_adapter = client.get_adapter
        client.get_adapter = lambda url: _RequestsAdapter(origins, get_adapter(url))
    else:
        raise UsageError(
            f"a {type(client).__name__} cannot be fenced; give a Client or AsyncClient of httpx or "
            "httpx2, or a requests.Session. For MCP, use epochd.fence_tools"
        )
    client._epochd_origins = origins
    return origins


class _Hop:
    """One request to a gateway, which is sent again while its first attempt is in flight."""

    def __init__(self, prefix: str, request: Any, is_body_kept: bool) -> None:
        self._lease, self._request, self._url = current_lease(prefix), request, str(request.url)
        is_repeatable = is_body_kept and "idempotency-key" in request.headers
        self._deadline = time.monotonic() + (BARRIER_WAIT_SECONDS if is_repeatable else 0)

    @contextlib.contextmanager
    def credentials(self) -> Iterator[None]:
        request, own = self._request, self._request.headers
        request.headers = own.copy()
        try:
            request.headers.update(headers_for(self._lease, request.method, self._url))
            yield
        finally:
            request.headers = own

    def raise_unless_repeated(self, response: Any, body: bytes) -> None:
        origin = str(origin_of(self._url))
        refusal = refusal_of(origin, response.status_code, response.headers, body)
        error = refused(self._lease, refusal)
        # An SDK does not know our exception, and would give up a retry that is safe.
        if not isinstance(error, CallInFlight) or time.monotonic() >= self._deadline:
            raise error


def _httpx_hop(origins: Origins, request: Any) -> _Hop | None:
    prefix = origins.get(origin_of(str(request.url)) or "")
    if prefix is None or _FOREIGN in request.extensions:
        request.extensions = {**request.extensions, _FOREIGN: True}
        return None
    return _Hop(prefix, request, type(request.stream).__name__ == "ByteStream")


def _send_httpx(origins: Origins, send: Any, request: Any) -> Any:
    if (hop := _httpx_hop(origins, request)) is None:
        return send(request)
    while True:
        with hop.credentials():
            response = send(request)
        if "epoch-reason" not in response.headers:
            return response
        with contextlib.closing(response):
            hop.raise_unless_repeated(response, response.read())
        time.sleep(BARRIER_PAUSE_SECONDS)


async def _send_httpx_async(origins: Origins, send: Any, request: Any) -> Any:
    import anyio

    if (hop := _httpx_hop(origins, request)) is None:
        return await send(request)
    while True:
        with hop.credentials():
            response = await send(request)
        if "epoch-reason" not in response.headers:
            return response
        try:
            hop.raise_unless_repeated(response, await response.aread())
        finally:
            await response.aclose()
        await anyio.sleep(BARRIER_PAUSE_SECONDS)


class _RequestsAdapter:
    def __init__(self, origins: Origins, inner: requests.adapters.BaseAdapter) -> None:
        vars(self).update(_origins=origins, _inner=inner)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._inner, name, value)

    def send(self, request: requests.PreparedRequest, **options: Any) -> Any:
        url = str(request.url)
        prefix = self._origins.get(origin_of(url))
        if prefix is None or _FOREIGN in request.hooks:
            request.hooks = {**request.hooks, _FOREIGN: []}
            return self._inner.send(request, **options)
        sent = request.copy()
        hop = _Hop(prefix, sent, sent.body is None or isinstance(sent.body, (bytes, str)))
        while True:
            with hop.credentials():
                response = self._inner.send(sent, **options)
            # Digest auth answers a challenge through these two.
            response.request, response.connection = request, self
            if "epoch-reason" not in response.headers:
                return response
            hop.raise_unless_repeated(response, response.content)
            time.sleep(BARRIER_PAUSE_SECONDS)
