"""Fences tool calls and sends barriers with the `mcp` package, which every framework uses."""

from __future__ import annotations

import functools
import hashlib
import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple, TypeVar

from mcp import Client, ClientSession, MCPError, types
from pydantic_core import to_jsonable_python

from .._errors import CallInFlight, Error, GrantLost, UsageError, from_gateway
from .._lease import Lease
from .._private_parts import MCP_HTTP_ERROR
from .call import Call, warn_of_failure
from .source import Source, lease_from
from .tools import fence_part
from .tries import WAIT_SECONDS, BarrierTries, Tries

Result = TypeVar("Result")

_BARRIER_TOOL = "epochd/barrier"
#: A tool call has no URL, so its proof of possession names this fixed URL.
_PROOF_URL = "https://mcp.invalid/"
#: The text that the gateway appends to the `content` of a replayed result, or to the message of a
#: replayed error.
REPLAYED = "REPLAYED: this is the stored result of an earlier call. The tool was not run again."
_UNANSWERED_CODES = (types.REQUEST_TIMEOUT, types.CONNECTION_CLOSED)


class Answer(NamedTuple):
    call: Call
    result: object


_collectors: ContextVar[tuple[list[Answer], ...]] = ContextVar("epochd.answers", default=())


@contextmanager
def collected_answers() -> Iterator[list[Answer]]:
    """Collects the gateway's raw results inside the block, since frameworks drop their metadata."""
    answers: list[Answer] = []
    token = _collectors.set((*_collectors.get(), answers))
    try:
        yield answers
    finally:
        _collectors.reset(token)


@contextmanager
def awaiting_tasks() -> Iterator[None]:
    """Returns a block in which tool calls may start MCP tasks.

    If the block fails, each call that started a task is recorded as unanswered.
    """
    with collected_answers() as answers:
        try:
            yield
        except BaseException:
            for call, result in answers:
                if getattr(result, "task_id", None):
                    call.record_no_answer()
            raise


def is_replay(result: object) -> bool:
    return bool(_meta_of(result).get("epochd/replayed"))


async def call_fenced(
    source: Source, tool: str, arguments: object, meta: Any, send: Callable[..., Awaitable[Result]]
) -> Result:
    """Calls `send(meta=...)` under the grant. Raises each refusal that no model can mend."""
    lease = lease_from(source)
    if lease is None:
        return await send(meta=meta)
    calls = lease.gateway_calls
    if calls.failure is not None:
        # Middleware has swallowed this error. Raise it again, or the model could repeat a call in
        # doubt with other arguments.
        raise calls.failure
    own = meta or {}
    wait = WAIT_SECONDS if lease.is_step else 0
    call = Call(lease, wait, _digest_of(tool, arguments, own), own.get("epochd/intent"))
    while True:
        result = await _send_once(call, tool, own, send)
        refusal = _refusal_of(result)
        if refusal is None:
            break
        try:
            await call.overcome_async(refusal)
        except Error as error:
            if lease.is_step and error.retryable:
                # The step's earlier attempt may have made this call. If the step succeeded, the
                # model would repeat the call in another step, and so under another intent.
                calls.failure = error
            if isinstance(error, GrantLost) or calls.failure is not None:
                raise
            break
    marks = _meta_of(result)
    call.record_answer("mcp", marks.get("epochd/step"))
    if is_replay(result) and marks.get("epochd/outcome") == "failed":
        warn_of_failure(lease, f"a call of the tool {tool!r}", marks.get("epochd/detail"))
    for answers in _collectors.get():
        answers.append(Answer(call, result))
    return result


async def _send_once(
    call: Call, tool: str, meta: dict[str, Any], send: Callable[..., Awaitable[Result]]
) -> Result:
    awaited = call.lease.gateway_calls.awaited
    signed = {**meta, **_meta_for(call, f"tools/call {tool}")}
    if call.lease.is_step:
        awaited[call.digest] = tool
    try:
        result = await send(meta=signed)
    except BaseException as error:
        if _is_answer(error):
            awaited.pop(call.digest, None)
        else:
            call.record_no_answer()
        # A JSON-RPC error has no `_meta`, so only the appended text marks it as a replay.
        if isinstance(error, MCPError) and error.message.endswith(REPLAYED):
            warn_of_failure(call.lease, f"a call of the tool {tool!r}", None)
        raise
    if not isinstance(_refusal_of(result), CallInFlight):
        awaited.pop(call.digest, None)
    return result


def _digest_of(tool: str, arguments: object, meta: dict[str, Any]) -> str:
    call = [tool, to_jsonable_python(arguments or {}), meta.get("epochd/intent")]
    return hashlib.sha256(json.dumps(call, sort_keys=True).encode()).hexdigest()


def _is_answer(error: BaseException) -> bool:
    if isinstance(error, MCPError):
        return error.code not in _UNANSWERED_CODES and error.message != MCP_HTTP_ERROR
    # The SDK raises a plain `RuntimeError` for a result that breaks the output schema.
    return type(error) is RuntimeError


async def raise_barrier(session: ClientSession | None, lease: Lease) -> None:
    if session is None:
        raise UsageError("the barrier's MCP server is not connected; enter it before the grant")
    tries = BarrierTries(lease, WAIT_SECONDS)
    while True:
        # Send a raw request, because `call_tool` would look the barrier up in the server's list of
        # tools.
        meta = _meta_for(tries, f"tools/call {_BARRIER_TOOL}")
        params = types.CallToolRequestParams(name=_BARRIER_TOOL, arguments={}, _meta=meta)
        request = types.CallToolRequest(params=params)
        result = await session.send_request(request, types.CallToolResult, tries.timeout())
        if not result.is_error:
            return
        refusal = _refusal_of(result)
        if refusal is None:
            raise UsageError("this MCP server has no barrier; put epoch-gateway in front of it")
        await tries.overcome_async(refusal)


async def fence_resource(source: Source, session: ClientSession | None) -> None:
    """Raises the fence before a resource is read. Its answer has no room for a typed refusal."""
    lease = lease_from(source)
    if lease is not None and lease.loss() is None and lease.gateway_calls.failure is None:
        await raise_barrier(session, lease)


def _meta_for(tries: Tries, operation: str) -> Any:
    fields = tries.fields(operation, _PROOF_URL)
    return {f"epochd/{name}": value for name, value in fields.items()}


def _meta_of(result: object) -> dict[str, Any]:
    return getattr(result, "meta", None) or {}


def _refusal_of(result: object) -> Error | None:
    meta = _meta_of(result)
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
    _epochd: Source

    async def call_tool(
        self, name: str, arguments: Any = None, *args: Any, meta: Any = None, **options: Any
    ) -> Any:
        send = functools.partial(super().call_tool, name, arguments, *args, **options)
        return await call_fenced(self._epochd, name, arguments, meta, send)

    async def read_resource(self, *args: Any, meta: Any = None, **options: Any) -> Any:
        await fence_resource(self._epochd, self)
        if lease := lease_from(self._epochd):
            # A gateway that has a credential of its own demands the certificate with each read.
            meta = {**(meta or {}), **_meta_for(Tries(lease, 0), "resources/read")}
        return await super().read_resource(*args, meta=meta, **options)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_barrier(self, lease)


class FencedClient(Client):
    _epochd: Source

    @property
    def session(self) -> ClientSession:
        # Fence the session instead of `Client.call_tool`, because one call of that method can send
        # several requests, and each request needs its own proof.
        return fence_part(self, super().session)

    async def call_tool(self, *args: Any, **options: Any) -> types.CallToolResult:
        with awaiting_tasks():
            return await super().call_tool(*args, **options)

    async def read_resource(self, *args: Any, **options: Any) -> types.ReadResourceResult:
        # A cached answer may predate the previous holder's last write.
        return await super().read_resource(*args, **{"cache_mode": "refresh", **options})

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_barrier(self.session, lease)
