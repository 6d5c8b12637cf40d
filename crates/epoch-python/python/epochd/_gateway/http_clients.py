"""Hooks that add a grant's certificate to the requests of httpx, httpx2 and requests.

The hooks run after the client's authentication, and again for each redirect. These libraries copy a
request's headers into its redirect, so the certificate stays on a request only while that request
is being sent.
"""

from __future__ import annotations

import contextlib
import copy
import functools
from typing import TYPE_CHECKING, Any

from .._errors import UsageError
from .._kinds import kinds_of
from .._lease import Lease
from .._private_parts import require_parts
from .http_hop import Hop
from .http_wire import origin_of

if TYPE_CHECKING:
    import requests

#: Maps the origin of each gateway that a view is bound for to the grant that its requests carry.
Origins = dict[str, Lease]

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


def view_of(client: Any, origin: str, lease: Lease) -> Any:
    """Returns a copy of `client` that shares its connections, and sends `lease` to `origin`."""
    library = _library_of(client)
    is_requests = library == "requests"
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
    origins = {**vars(view).get("_epochd_origins", {}), origin: lease}
    view._epochd_origins = origins
    if isinstance(client, _View):
        # Remove the hook that was copied from `client`, which would send that view's grant.
        delattr(view, "get_adapter" if is_requests else "_send_single_request")
    _install_hook(view, library, origins)
    return view


def _install_hook(view: Any, library: str, origins: Origins) -> None:
    if library == "requests":
        # `Session.mount` is not used, because it matches by prefix and would compete with the
        # application's adapters.
        get_adapter = view.get_adapter
        view.get_adapter = lambda url: _RequestsAdapter(origins, get_adapter(url))
    else:
        # `event_hooks` are not used, because they do not see a request fail and cannot resend it.
        require_parts(f"{library}.Client", view)
        is_async = (library, "AsyncClient") in kinds_of(view)
        send: Any = _send_httpx_async if is_async else _send_httpx
        view._send_single_request = functools.partial(send, origins, view._send_single_request)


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


def _httpx_hop(origins: Origins, request: Any) -> Hop | None:
    lease = origins.get(origin_of(str(request.url)) or "")
    if lease is None or _FOREIGN in request.extensions:
        request.extensions = {**request.extensions, _FOREIGN: True}
        return None
    is_kept = type(request.stream).__name__ == "ByteStream"
    return Hop(lease, request, b"".join(request.stream) if is_kept else None)


def _send_httpx(origins: Origins, send: Any, request: Any) -> Any:
    if (hop := _httpx_hop(origins, request)) is None:
        return send(request)
    while True:
        with hop.signed():
            response = send(request)
        with contextlib.ExitStack() as unread:
            unread.callback(response.close)
            if hop.accepts(response):
                unread.pop_all()
                return response
            refusal = hop.refusal_in(response, response.read())
        hop.overcome(refusal)


async def _send_httpx_async(origins: Origins, send: Any, request: Any) -> Any:
    if (hop := _httpx_hop(origins, request)) is None:
        return await send(request)
    while True:
        with hop.signed():
            response = await send(request)
        async with contextlib.AsyncExitStack() as unread:
            unread.push_async_callback(response.aclose)
            if hop.accepts(response):
                unread.pop_all()
                return response
            refusal = hop.refusal_in(response, await response.aread())
        await hop.overcome_async(refusal)


class _RequestsAdapter:
    def __init__(self, origins: Origins, inner: requests.adapters.BaseAdapter) -> None:
        vars(self).update(_origins=origins, _inner=inner)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._inner, name, value)

    def send(self, request: requests.PreparedRequest, **options: Any) -> Any:
        lease = self._origins.get(origin_of(str(request.url)))
        if lease is None or _FOREIGN in request.hooks:
            request.hooks = {**request.hooks, _FOREIGN: []}
            return self._inner.send(request, **options)
        sent = request.copy()
        body = b"" if sent.body is None else sent.body
        body = body.encode() if isinstance(body, str) else body
        hop = Hop(lease, sent, body if isinstance(body, bytes) else None)
        while True:
            with hop.signed():
                response = self._inner.send(sent, **options)
            # Digest authentication resends the request through these two attributes.
            response.request, response.connection = request, self
            with contextlib.ExitStack() as unread:
                unread.callback(response.close)
                if hop.accepts(response):
                    unread.pop_all()
                    return response
                refusal = hop.refusal_in(response, response.content)
            hop.overcome(refusal)
