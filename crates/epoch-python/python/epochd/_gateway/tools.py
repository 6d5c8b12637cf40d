"""Defines `fence_tools`, which returns a view of an MCP client whose calls carry a grant."""

from __future__ import annotations

import functools
from importlib import import_module
from typing import Any, TypeVar, cast

from .._errors import UsageError
from .._grant import Grant
from .._kinds import kinds_of
from .._lease import Lease
from .._settings import text
from .source import Source, bound_to, is_in_activity, unbound

Server = TypeVar("Server")

#: Maps each supported client class to the module and the name of its fenced subclass. Each subclass
#: has `_epochd_barrier(lease)`. If it has `_epochd_prepare(source)`, that runs before a client is
#: fenced.
_SUBCLASSES = {
    ("agents", "MCPServer"): ("openai_agents", "FencedServer"),
    ("fastmcp", "Client"): ("fastmcp", "FencedClient"),
    ("langchain", "MCPAdapter"): ("langchain", "FencedAdapter"),
    ("mcp", "Client"): ("mcp", "FencedClient"),
    ("mcp", "ClientSession"): ("mcp", "FencedSession"),
    ("pydantic_ai", "MCPToolset"): ("pydantic_ai", "FencedToolset"),
}


def fence_tools(
    server: Server,
    *,
    grant: Grant | None = None,
    scope_prefix: str = "",
    barrier_wait: None = None,
) -> Server:
    """Returns a view of an MCP client whose tool calls carry `grant` to `epoch-gateway`.

    `server` is an `MCPServer` of OpenAI Agents, an `MCPToolset` of Pydantic AI, an `MCPAdapter` of
    LangChain, or a client of `mcp` or `fastmcp`. The view shares the connection of `server`, and
    does not affect the calls of `server` or of other views. After the grant's block has ended, the
    gateway refuses the view's writes. A loss, a call in doubt and a write that lacks a name end the
    agent's run. In a step, a call also raises `CallInFlight` or `NotForwarded`. All other refusals
    go to the model as tool results.

    Only in a Temporal activity may `grant` be omitted, for a `server` that all activities share.
    This changes and returns `server` itself. Each call then carries the calling activity's
    innermost grant whose scope begins with `scope_prefix`, and must come from the activity's own
    asyncio task.
    """
    _require_tool_client(server)
    if grant is None and not is_in_activity():
        raise unbound("outside a Temporal activity, fence_tools needs a grant")
    if barrier_wait is not None:
        raise unbound("fence_tools takes no barrier_wait, but a Gateway in `barriers` does")
    if grant is None:
        return fence(server, text("scope_prefix", scope_prefix))
    if scope_prefix:
        raise UsageError("`grant` and `scope_prefix` both choose the grant; give only `grant`")
    return fence(server, bound_to(grant))


def fence(server: Server, source: Source) -> Server:
    """Changes the class of `server`, or of a new view of it, to a fenced subclass.

    A subclass is used because it survives when a framework copies the client.
    """
    kind: Any = type(server)
    if not _is_fenced(server):
        kind = _subclass(kind, *_require_tool_client(server))
        if hasattr(kind, "_epochd_prepare"):
            kind._epochd_prepare(server, source)
    if isinstance(source, Lease):
        view: Any = object.__new__(_view_class(kind))
        # The view shares the server's `__dict__`, because either object may connect, reconnect or
        # change the count of users.
        view.__dict__ = vars(server)
        view._epochd = source
        view._epochd_part = None
        return cast(Server, view)
    if getattr(server, "_epochd", source) != source:
        raise UsageError("this client has a grant or another scope_prefix; use another client")
    server.__class__ = kind
    vars(server).setdefault("_epochd", source)
    return server


def fence_part(owner: Any, part: Server) -> Server:
    """Fences `part`, the client or session inside `owner`, with the grant of `owner`.

    The view of `part` is cached, because libraries compare these objects by identity.
    """
    if not isinstance(owner._epochd, Lease):
        return fence(part, owner._epochd)
    if owner._epochd_part is None or vars(owner._epochd_part) is not vars(part):
        owner._epochd_part = fence(part, owner._epochd)
    return cast(Server, owner._epochd_part)


def is_tool_client(server: object) -> bool:
    return bool(kinds_of(server) & _SUBCLASSES.keys())


async def raise_tool_barrier(server: Any, lease: Lease) -> None:
    await fence(server, lease)._epochd_barrier(lease)


def _is_fenced(server: object) -> bool:
    return hasattr(type(server), "_epochd_barrier")


def _require_tool_client(server: object) -> tuple[str, str]:
    """Returns the entry of `_SUBCLASSES` for `server`, or raises `UsageError`."""
    for found in kinds_of(server) & _SUBCLASSES.keys():
        return _SUBCLASSES[found]
    known = ", ".join(".".join(name) for name in _SUBCLASSES)
    raise UsageError(f"a {type(server).__name__} cannot be fenced; give one server's {known}")


@functools.cache
def _view_class(fenced: type) -> type:
    """Returns the class for views. A view shares all state except what is in the class's slots."""
    if hasattr(fenced, "_epochd_part"):
        return fenced
    members = {"__module__": fenced.__module__, "__slots__": ("_epochd", "_epochd_part")}
    return type(fenced.__name__, (fenced,), members)


@functools.cache
def _subclass(kind: type, module: str, name: str) -> Any:
    fenced = getattr(import_module(f".{module}", __package__), name)
    return type(kind.__name__, (fenced, kind), {"__module__": kind.__module__})
