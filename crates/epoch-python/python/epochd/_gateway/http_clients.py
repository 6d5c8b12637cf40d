"""Hooks that add a grant's certificate to the requests of httpx, httpx2 and requests.

The hooks run after the client's authentication, and again for each redirect. These libraries copy a
request's headers into its redirect, so the certificate stays on a request only while that request
is being sent.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, cast

from .._drivers import kinds_of
from .._errors import CallInFlight, UsageError
from .._supported import require_parts
from .call import BARRIER_PAUSE_SECONDS, BARRIER_WAIT_SECONDS, refused
from .http_intent import RequestIntent
from .http_wire import headers_for, origin_of, refusal_of
from .replays import warn_of_failure, warn_of_guess
from .source import Source, lease_from

if TYPE_CHECKING:
    import requests

#: Maps the origin of each gateway that a client is fenced for to the source of the grant that its
#: requests carry.
Origins = dict[str, Source]

_CLIENTS = {
    ("httpx", "AsyncClient"),
    ("httpx", "Client"),
    ("httpx2", "AsyncClient"),
    ("httpx2", "Client"),
    ("requests", "Session"),
}

#: Marks a request that is not addressed to the gateway. The mark is stored in a field that the
#: request's redirects inherit. Without the mark, any site could redirect a request to the gateway,
#: and so write under the worker's grant.
_FOREIGN = "epochd.foreign"


def origins_of(client: Any) -> Origins:
    """Returns the gateways that `client` is fenced for. The first call installs the hooks."""
    if hasattr(client, "_epochd_origins"):
        return cast(Origins, client._epochd_origins)
    library = _library_of(client)
    origins = Origins()
    if library == "requests":
        # `Session.mount` is not used, because it matches by prefix and would compete with the
        # application's adapters.
        get_adapter = client.get_adapter
        client.get_adapter = lambda url: _RequestsAdapter(origins, get_adapter(url))
    else:
        # `event_hooks` are not used, because they do not see a request fail and cannot resend it.
        require_parts(library, client, "_send_single_request")
        is_async = (library, "AsyncClient") in kinds_of(client)
        send: Any = _send_httpx_async if is_async else _send_httpx
        client._send_single_request = functools.partial(send, origins, client._send_single_request)
    client._epochd_origins = origins
    return origins


def view_of(client: Any) -> Any:
    """Returns a copy of `client` that shares its connections, with its own hooks and gateways."""
    is_requests = _library_of(client) == "requests"
    kind: type = type(client)
    view: Any = object.__new__(kind if isinstance(client, _View) else _view_class(kind))
    # The view keeps `client` alive, because some clients close their connections when freed.
    vars(view).update(vars(client), _epochd_owner=client)
    # Copy the headers, so that one job's idempotency key does not reach another job's requests.
    view.headers = client.headers.copy()
    if is_requests:
        for name in ("adapters", "params", "proxies"):
            setattr(view, name, copy.copy(getattr(client, name)))
    hooks = "hooks" if is_requests else "event_hooks"
    setattr(view, hooks, {event: copy.copy(own) for event, own in getattr(client, hooks).items()})
    inherited = vars(view).pop("_epochd_origins", None)
    if inherited is not None:
        # Remove the hook that was copied from `client`. That hook would send the grant of `client`
        # instead of the view's grant.
        delattr(view, "get_adapter" if is_requests else "_send_single_request")
        origins_of(view).update(inherited)
    return view


def _library_of(client: object) -> str:
    for library, _ in kinds_of(client) & _CLIENTS:
        return library
    raise UsageError(
        f"a {type(client).__name__} cannot be fenced; give a Client or AsyncClient of httpx or "
        "httpx2, or a requests.Session. For MCP, use epochd.fence_tools"
    )


class _View:
    """The base class of views, whose `close` does nothing.

    An SDK closes the client that it was given, while other jobs still use the connections.
    """


class _BlockingView(_View):
    def close(self) -> None:
        pass

    def __enter__(self) -> _View:
        return self

    def __exit__(self, *_: object) -> None:
        pass


class _AsyncView(_View):
    async def aclose(self) -> None:
        pass

    async def __aenter__(self) -> _View:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass


@functools.cache
def _view_class(kind: type) -> type:
    view = _AsyncView if hasattr(kind, "aclose") else _BlockingView
    return type(kind.__name__, (view, kind), {"__module__": kind.__module__})


class _Hop:
    """Sends one request to a gateway, and resends it while an earlier try is in flight there."""

    def __init__(self, source: Source, request: Any, body: bytes | None) -> None:
        """`body` is None for a streamed request, which cannot be resent."""
        self._lease, self._request, self._url = lease_from(source), request, str(request.url)
        self._intent = RequestIntent(self._lease, request, body)
        #: The response to the latest try.
        self.response: Any = None
        has_key = "idempotency-key" in request.headers or bool(self._intent.headers)
        is_repeatable = body is not None and has_key
        self._deadline = time.monotonic() + (BARRIER_WAIT_SECONDS if is_repeatable else 0)

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self._intent.end(self.response)
        marks = {} if self.response is None else self.response.headers
        if "idempotent-replayed" not in marks:
            return
        call = f"a {self._request.method} to {origin_of(self._url)}"
        # Check the header `epoch-detail` instead of `epoch-outcome`. The latter is also set on an
        # error that the upstream API has replayed by itself.
        if "epoch-detail" in marks:
            warn_of_failure(self._lease, call, marks.get("epoch-detail"))
        elif "epoch-guessed" in marks:
            warn_of_guess(self._lease, call)

    @contextlib.contextmanager
    def credentials(self) -> Iterator[None]:
        self.response = None
        request, own = self._request, self._request.headers
        request.headers = own.copy()
        try:
            request.headers.update(headers_for(self._lease, request.method, self._url))
            request.headers.update(self._intent.headers)
            yield
        finally:
            request.headers = own

    def is_answered_by(self, response: Any) -> bool:
        is_refusal = "epoch-reason" in response.headers
        return not is_refusal and not self._intent.is_for_earlier_request(response)

    def prepare_repetition(self, response: Any, body: bytes) -> float:
        """Returns the seconds to wait before the next try, or raises the refusal."""
        if "epoch-reason" not in response.headers:
            self._intent.take_next_key(response)
            self.response = None
            return 0
        origin = str(origin_of(self._url))
        refusal = refusal_of(origin, response.status_code, response.headers, body)
        error = refused(self._lease, refusal)
        # `CallInFlight` is retried here, because an SDK does not know that this exception is safe
        # to retry.
        if not isinstance(error, CallInFlight) or time.monotonic() >= self._deadline:
            raise error
        return BARRIER_PAUSE_SECONDS


def _httpx_hop(origins: Origins, request: Any) -> _Hop | None:
    source = origins.get(origin_of(str(request.url)) or "")
    if source is None or _FOREIGN in request.extensions:
        request.extensions = {**request.extensions, _FOREIGN: True}
        return None
    is_kept = type(request.stream).__name__ == "ByteStream"
    return _Hop(source, request, b"".join(request.stream) if is_kept else None)


def _send_httpx(origins: Origins, send: Any, request: Any) -> Any:
    if (hop := _httpx_hop(origins, request)) is None:
        return send(request)
    with hop:
        while True:
            with hop.credentials():
                response = hop.response = send(request)
            if hop.is_answered_by(response):
                return response
            with contextlib.closing(response):
                pause = hop.prepare_repetition(response, response.read())
            time.sleep(pause)


async def _send_httpx_async(origins: Origins, send: Any, request: Any) -> Any:
    import anyio

    if (hop := _httpx_hop(origins, request)) is None:
        return await send(request)
    with hop:
        while True:
            with hop.credentials():
                response = hop.response = await send(request)
            if hop.is_answered_by(response):
                return response
            try:
                pause = hop.prepare_repetition(response, await response.aread())
            finally:
                await response.aclose()
            await anyio.sleep(pause)


class _RequestsAdapter:
    def __init__(self, origins: Origins, inner: requests.adapters.BaseAdapter) -> None:
        vars(self).update(_origins=origins, _inner=inner)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._inner, name, value)

    def send(self, request: requests.PreparedRequest, **options: Any) -> Any:
        url = str(request.url)
        source = self._origins.get(origin_of(url))
        if source is None or _FOREIGN in request.hooks:
            request.hooks = {**request.hooks, _FOREIGN: []}
            return self._inner.send(request, **options)
        sent = request.copy()
        body = b"" if sent.body is None else sent.body
        body = body.encode() if isinstance(body, str) else body
        hop = _Hop(source, sent, body if isinstance(body, bytes) else None)
        with hop:
            while True:
                with hop.credentials():
                    response = hop.response = self._inner.send(sent, **options)
                # Digest authentication resends the request through these two attributes of the
                # response.
                response.request, response.connection = request, self
                if hop.is_answered_by(response):
                    return response
                pause = hop.prepare_repetition(response, response.content)
                time.sleep(pause)
