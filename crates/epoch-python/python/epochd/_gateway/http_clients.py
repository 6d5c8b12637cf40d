"""The hooks in httpx, httpx2 and requests.

They run for each hop, below the client's auth. These libraries copy a request's headers into its
redirect, so the certificate is on a request only while it is being sent.
"""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING, Any, cast

from .._current import current_lease
from .._drivers import kinds_of
from .._errors import Error, UsageError
from .call import refused
from .http_wire import headers_for, origin_of, refusal_of

if TYPE_CHECKING:
    import httpx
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
        hooks = _HttpxHooks(origins)
        # Nearest to the wire: the user's hooks may change the URL, log headers, or raise on 4xx.
        client.event_hooks["request"].append(hooks.before_async if is_async else hooks.before)
        client.event_hooks["response"].insert(0, hooks.after_async if is_async else hooks.after)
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


def _error(origins: Origins, url: str, response: httpx.Response | requests.Response) -> Error:
    origin = str(origin_of(url))
    refusal = refusal_of(origin, response.status_code, response.headers, response.content)
    return refused(current_lease(origins[origin]), refusal)


class _HttpxHooks:
    def __init__(self, origins: Origins) -> None:
        self._origins = origins
        #: The caller's own headers, of each request that is on its way to a gateway.
        self._own: weakref.WeakKeyDictionary[httpx.Request, httpx.Headers]
        self._own = weakref.WeakKeyDictionary()

    def before(self, request: httpx.Request) -> None:
        # A request whose connection failed can be sent again, under another grant or URL.
        self._restore(request)
        url = str(request.url)
        prefix = self._origins.get(origin_of(url) or "")
        if prefix is None or _FOREIGN in request.extensions:
            request.extensions = {**request.extensions, _FOREIGN: True}
        else:
            self._own[request] = request.headers.copy()
            request.headers.update(headers_for(current_lease(prefix), request.method, url))

    async def before_async(self, request: httpx.Request) -> None:
        self.before(request)

    def after(self, response: httpx.Response) -> None:
        if self._restore(response.request) and "epoch-reason" in response.headers:
            response.read()
            raise _error(self._origins, str(response.url), response)

    async def after_async(self, response: httpx.Response) -> None:
        if response.request in self._own and "epoch-reason" in response.headers:
            await response.aread()
        self.after(response)

    def _restore(self, request: httpx.Request) -> bool:
        own = self._own.pop(request, None)
        if own is not None:
            request.headers = own
        return own is not None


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
        sent.headers.update(headers_for(current_lease(prefix), str(request.method), url))
        response = self._inner.send(sent, **options)
        # Digest auth answers a challenge through these two.
        response.request, response.connection = request, self
        if "epoch-reason" in response.headers:
            raise _error(self._origins, url, response)
        return response
