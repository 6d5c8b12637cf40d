"""`fence_tools`, and the one way in which it changes a library's object."""

from __future__ import annotations

import functools
from dataclasses import dataclass
from importlib import import_module
from typing import Any, TypeVar

from .._drivers import kinds_of
from .._errors import UsageError
from .._lease import Lease
from .._settings import Duration, seconds, text
from .call import BARRIER_WAIT_SECONDS
from .ending import note_gateway

Server = TypeVar("Server")

#: For each library's class, the module and the name of its subclass here. Each subclass has
#: `_epochd_barrier(lease)`, and may have `_epochd_prepare(settings)`, which runs first.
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
    scope_prefix: str
    barrier_wait: float


def fence_tools(
    server: Server, *, scope_prefix: str = "", barrier_wait: Duration = BARRIER_WAIT_SECONDS
) -> Server:
    """Changes and returns the client of one MCP server that is behind `epoch-gateway`.

    `server` is an `MCPServer` of OpenAI Agents, an `MCPToolset` of Pydantic AI, an `MCPAdapter` of
    LangChain, or a client of `mcp` or `fastmcp`. Each of its tool calls carries the innermost grant
    whose scope begins with `scope_prefix`. `Superseded` and `CallInDoubt` end the run; the model
    reads all other refusals. The result can be one of the `barriers` of an `async with` block.
    """
    prefix, wait = text("scope_prefix", scope_prefix), seconds("barrier_wait", barrier_wait)
    fence(server, ToolSettings(prefix, wait))
    note_gateway()
    return server


def fence(server: Server, settings: ToolSettings) -> Server:
    """Gives the object a subclass. Frameworks copy clients, and a copy keeps its class."""
    if not is_fenced(server):
        kind: type = type(server)
        found = kinds_of(server) & _SUBCLASSES.keys()
        if not found:
            known = ", ".join(".".join(name) for name in _SUBCLASSES)
            raise UsageError(f"a {kind.__name__} cannot be fenced; give one server's {known}")
        subclass = _subclass(kind, *_SUBCLASSES[found.pop()])
        if hasattr(subclass, "_epochd_prepare"):
            subclass._epochd_prepare(server, settings)
        server.__class__ = subclass
    if vars(server).setdefault("_epochd", settings) != settings:
        raise UsageError("this client is fenced with other settings; use another client for these")
    return server


def is_fenced(server: object) -> bool:
    return hasattr(type(server), "_epochd_barrier")


async def raise_tool_barrier(server: Any, lease: Lease) -> None:
    await server._epochd_barrier(lease)


@functools.cache
def _subclass(kind: type, module: str, name: str) -> Any:
    fenced = getattr(import_module(f".{module}", __package__), name)
    return type(kind.__name__, (fenced, kind), {"__module__": kind.__module__})
