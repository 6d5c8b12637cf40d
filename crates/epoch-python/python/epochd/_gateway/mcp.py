"""Tool calls and the barrier in the `mcp` package, on which every framework builds."""

from __future__ import annotations

import asyncio
import functools
import hashlib
import json
import time
import uuid
from collections.abc import Awaitable
from typing import Any, Callable, TypeVar

from mcp import Client, ClientSession, MCPError, types
from pydantic_core import to_jsonable_python

from .._current import current_lease
from .._errors import CallInDoubt, Error, GrantLost, UsageError, from_gateway
from .._lease import Lease
from .call import BARRIER_PAUSE_SECONDS, attempt_seconds, credentials, raise_unless_retried, refused
from .tools import ToolSettings, fence

Result = TypeVar("Result")

_BARRIER_TOOL = "epochd/barrier"
#: A tool call has no URL of its own, so its proof names this one.
_PROOF_URL = "https://mcp.invalid/"


async def call_fenced(
    settings: ToolSettings,
    tool: str,
    arguments: object,
    meta: Any,
    send: Callable[..., Awaitable[Result]],
) -> Result:
    """Calls `send(meta=...)` under the current grant, and raises the refusals that end a run."""
    lease = current_lease(settings.scope_prefix)
    if lease is None:
        result = await send(meta=meta)
    elif lease.call_in_doubt is not None:
        # Middleware has swallowed the error. The model would repeat the call in other words.
        raise lease.call_in_doubt
    else:
        # Each fenced server has its own settings, which outlast its sessions.
        call = json.dumps([id(settings), tool, to_jsonable_python(arguments)], sort_keys=True)
        meta = {**(meta or {}), **_meta_for(lease, tool)}
        result = await _send_with_intent(lease, hashlib.sha256(call.encode()).digest(), meta, send)
    if refusal := _refusal_of(result):
        error = refused(lease, refusal)
        if isinstance(error, (GrantLost, CallInDoubt)):
            raise error
    return result


async def _send_with_intent(
    lease: Lease, call: bytes, meta: dict[str, Any], send: Callable[..., Awaitable[Result]]
) -> Result:
    """A model repeats a call that timed out. With the same intent id, the tool runs only once."""
    if "epochd/intent" in meta:
        return await send(meta=meta)
    earlier = lease.unanswered.get(call)
    intent, is_answered = earlier.pop() if earlier else uuid.uuid4().hex, False
    try:
        result = await send(meta={**meta, "epochd/intent": intent})
        is_answered = _refusal_of(result) is None
        if task := getattr(result, "task_id", None):
            lease.tool_tasks[task] = call, intent
        return result
    except MCPError as error:
        is_answered = error.code not in (types.REQUEST_TIMEOUT, types.CONNECTION_CLOSED)
        raise
    finally:
        if not is_answered:
            lease.unanswered.setdefault(call, []).append(intent)


async def raise_barrier(
    settings: ToolSettings, session: ClientSession | None, lease: Lease
) -> None:
    if session is None:
        raise UsageError("the barrier's MCP server is not connected; enter it before the grant")
    deadline = time.monotonic() + settings.barrier_wait
    while True:
        # Not `call_tool`, which would look for the tool in the server's list.
        meta = _meta_for(lease, _BARRIER_TOOL)
        params = types.CallToolRequestParams(name=_BARRIER_TOOL, arguments={}, _meta=meta)
        request = types.CallToolRequest(params=params)
        result = await session.send_request(
            request, types.CallToolResult, attempt_seconds(deadline)
        )
        if not result.is_error:
            return
        refusal = _refusal_of(result)
        if refusal is None:
            raise UsageError("this MCP server has no barrier; put epoch-gateway in front of it")
        raise_unless_retried(lease, refusal, deadline)
        await asyncio.sleep(BARRIER_PAUSE_SECONDS)


def _meta_for(lease: Lease, tool: str) -> Any:
    values = credentials(lease, f"tools/call {tool}", _PROOF_URL)
    return {f"epochd/{name}": value for name, value in values.items()}


def _refusal_of(result: object) -> Error | None:
    meta = getattr(result, "meta", None) or {}
    if "epochd/reason" not in meta:
        return None
    call = meta.get("epochd/call")
    return from_gateway(
        "mcp",
        meta["epochd/reason"],
        meta.get("epochd/detail", "the gateway has refused the tool call"),
        call=None if call is None else str(call),
        intent_recorded=meta.get("epochd/intent-recorded"),
    )


class FencedSession(ClientSession):
    _epochd: ToolSettings

    async def call_tool(
        self, name: str, arguments: Any = None, *args: Any, meta: Any = None, **options: Any
    ) -> Any:
        send = functools.partial(super().call_tool, name, arguments, *args, **options)
        return await call_fenced(self._epochd, name, arguments, meta, send)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_barrier(self._epochd, self, lease)


class FencedClient(Client):
    _epochd: ToolSettings

    @property
    def session(self) -> ClientSession:
        # Not `call_tool`: one call can take several rounds, and each needs a proof of its own.
        return fence(super().session, self._epochd)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_barrier(self._epochd, self.session, lease)
