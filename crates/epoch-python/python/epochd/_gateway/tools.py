"""Defines `fence_tools`, which fences an MCP client in place or returns a fenced view of it."""

from __future__ import annotations

import functools
import uuid
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any, TypeVar, cast

from .._drivers import kinds_of
from .._errors import UsageError
from .._grant import Grant
from .._lease import Lease
from .._settings import Duration, seconds, text
from .call import BARRIER_WAIT_SECONDS
from .ending import note_gateway
from .source import Source, bound_to

Server = TypeVar("Server")

#: Maps each supported client class to the module and the name of its fenced subclass. Each subclass
#: has `_epochd_barrier(lease)`. If it has `_epochd_prepare(settings)`, that runs before a client is
#: fenced.
_SUBCLASSES = {
    ("agents", "MCPServer"): ("openai_agents", "FencedServer"),
    ("fastmcp", "Client"): ("fastmcp", "FencedClient"),
    ("langchain", "MCPAdapter"): ("langchain", "FencedAdapter"),
    ("mcp", "Client"): ("mcp", "FencedClient"),
    ("mcp", "ClientSession"): ("mcp", "FencedSession"),
    ("pydantic_ai", "MCPToolset"): ("pydantic_ai", "FencedToolset"),
}


@dataclass(frozen=True)
class ToolSettings:
    source: Source
    barrier_wait: float
    #: Identifies the MCP server. The id survives reconnects, and all views of one client share it.
    server_id: str = field(compare=False)


def fence_tools(
    server: Server,
    *,
    grant: Grant | None = None,
    scope_prefix: str = "",
    barrier_wait: Duration = BARRIER_WAIT_SECONDS,
) -> Server:
    """Returns a view of an MCP client whose tool calls carry `grant` to `epoch-gateway`.

    `server` is an `MCPServer` of OpenAI Agents, an `MCPToolset` of Pydantic AI, an `MCPAdapter` of
    LangChain, or a client of `mcp` or `fastmcp`. The view shares the connection of `server`, and
    does not affect the calls of `server` or of other views. After the grant's block has ended, the
    gateway refuses the view's calls of fenced tools. `Superseded` and `CallInDoubt` end the agent's
    run. Under a resumed grant, a call also raises `CallInFlight` or `NotForwarded`. All other
    refusals go to the model as tool results.

    Without `grant`, this changes and returns `server` itself. Each call then carries the context's
    innermost grant whose scope begins with `scope_prefix`. If the call is sent from a shared queue
    or pool, that can be another job's grant. If such a `server` is in a block's `barriers`, the
    barrier is retried for `barrier_wait`.
    """
    prefix = text("scope_prefix", scope_prefix)
    wait = seconds("barrier_wait", barrier_wait)
    if grant is not None and (prefix or wait != BARRIER_WAIT_SECONDS):
        raise UsageError(
            "a bound client picks no grant and raises no barrier; leave scope_prefix and "
            "barrier_wait out, and give the block barriers=[fence_tools(server, barrier_wait=...)]"
        )
    _require_tool_client(server)
    server_id = vars(server).setdefault("_epochd_id", uuid.uuid4().hex)
    source = prefix if grant is None else bound_to(grant)
    fenced = fence(server, ToolSettings(source, wait, server_id))
    note_gateway()
    return fenced


def fence(server: Server, settings: ToolSettings) -> Server:
    """Changes the class of `server`, or of a new view of it, to a fenced subclass.

    A subclass is used because it survives when a framework copies the client.
    """
    kind: Any = type(server)
    if not _is_fenced(server):
        kind = _subclass(kind, *_require_tool_client(server))
        if hasattr(kind, "_epochd_prepare"):
            kind._epochd_prepare(server, settings)
    if isinstance(settings.source, Lease):
        view: Any = object.__new__(_view_class(kind))
        # The view shares the server's `__dict__`, because either object may connect, reconnect or
        # change the count of users.
        view.__dict__ = vars(server)
        view._epochd = settings
        view._epochd_part = None
        return cast(Server, view)
    if getattr(server, "_epochd", settings) != settings:
        raise UsageError("this client is fenced with other settings; use another client for these")
    server.__class__ = kind
    vars(server).setdefault("_epochd", settings)
    return server


def fence_part(owner: Any, part: Server) -> Server:
    """Fences `part`, the client or session inside `owner`, with the settings of `owner`.

    The view of `part` is cached, because libraries compare these objects by identity.
    """
    if not isinstance(owner._epochd.source, Lease):
        return fence(part, owner._epochd)
    if owner._epochd_part is None or vars(owner._epochd_part) is not vars(part):
        owner._epochd_part = fence(part, owner._epochd)
    return cast(Server, owner._epochd_part)


def is_tool_client(server: object) -> bool:
    return bool(kinds_of(server) & _SUBCLASSES.keys())


async def raise_tool_barrier(server: Any, lease: Lease) -> None:
    fenced = server if _is_fenced(server) else fence_tools(server, grant=Grant(lease))
    await fenced._epochd_barrier(lease)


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
