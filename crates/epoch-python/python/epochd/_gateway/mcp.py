"""Fences tool calls and sends barriers with the `mcp` package, which every framework uses."""

from __future__ import annotations

import asyncio
import functools
import hashlib
import json
import time
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, Callable, NamedTuple, TypeVar

from mcp import Client, ClientSession, MCPError, types
from pydantic_core import to_jsonable_python

from .._errors import CallInDoubt, CallInFlight, Error, GrantLost, UsageError, from_gateway
from .._guesses import Guesses, Outcome, Sending, guesses_of
from .._lease import Lease
from .call import (
    BARRIER_PAUSE_SECONDS,
    BARRIER_WAIT_SECONDS,
    credentials,
    raise_unless_retried,
    refused,
    try_seconds,
)
from .replays import warn_of_failure, warn_of_guess
from .source import lease_from
from .tools import ToolSettings, fence_part

Result = TypeVar("Result")

_BARRIER_TOOL = "epochd/barrier"
#: A tool call has no URL, so its proof of possession names this fixed URL.
_PROOF_URL = "https://mcp.invalid/"
#: The text that the gateway appends to the `content` of a replayed result, or to the message of a
#: replayed error.
REPLAYED = "REPLAYED: this is the stored result of an earlier call. The tool was not run again."
_UNANSWERED_CODES = (types.REQUEST_TIMEOUT, types.CONNECTION_CLOSED)
#: The message that the SDK makes up for an HTTP error, such as a proxy's 504.
_HTTP_ERROR = "Server returned an error response"


class Answer(NamedTuple):
    guesses: Guesses
    sending: Sending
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
            for guesses, sending, result in answers:
                if getattr(result, "task_id", None):
                    guesses.end(replace(sending, unanswered_at=None, foreign="none"), "unanswered")
            raise


def is_replay(result: object) -> bool:
    return bool(_meta_of(result).get("epochd/replayed"))


async def call_fenced(
    settings: ToolSettings,
    tool: str,
    arguments: object,
    meta: Any,
    send: Callable[..., Awaitable[Result]],
) -> Result:
    """Calls `send(meta=...)` with the grant's credentials. Raises `GrantLost` or `CallInDoubt`."""
    lease = lease_from(settings.source)
    if lease is not None and lease.gateway_calls.failure is not None:
        # Middleware has swallowed an earlier `CallInDoubt`. Raise it again, or the model could
        # repeat that call with other arguments, and so under a new intent id.
        raise lease.gateway_calls.failure
    call = f"a call of the tool {tool!r}"
    try:
        if lease is None:
            result = await send(meta=meta)
        else:
            once = functools.partial(
                _send_with_intent, settings, lease, tool, arguments, meta or {}, send
            )
            result = await (_send_as_step(lease, once) if lease.is_step else once())
    except MCPError as failure:
        if _outcome_of_error(failure) == "replayed":
            warn_of_failure(lease, call, None)
        raise
    marks = _meta_of(result)
    if is_replay(result) and marks.get("epochd/outcome") == "failed":
        warn_of_failure(lease, call, marks.get("epochd/detail"))
    elif is_replay(result) and marks.get("epochd/guessed"):
        warn_of_guess(lease, call)
    if refusal := _refusal_of(result):
        error = refused(lease, refusal)
        if isinstance(error, (GrantLost, CallInDoubt)):
            raise error
    return result


async def _send_as_step(lease: Lease, send: Callable[[], Awaitable[Result]]) -> Result:
    """Waits for a call that is in flight, and raises a refusal that only a later try can overcome.

    The step's earlier attempt may have made this call. If the step returned the refusal, the model
    would repeat the call in another step, and so under another intent.
    """
    deadline = time.monotonic() + BARRIER_WAIT_SECONDS
    while True:
        result = await send()
        refusal = _refusal_of(result)
        if refusal is None or not refusal.retryable:
            return result
        error = refused(lease, refusal)
        if error is not refusal:
            # The lease's loss, or its earlier call in doubt, takes precedence.
            raise error
        if not isinstance(error, CallInFlight) or time.monotonic() >= deadline:
            # A framework may catch this error and pass it to the model. The step must fail anyway.
            lease.gateway_calls.failure = error
            raise error
        await asyncio.sleep(BARRIER_PAUSE_SECONDS)


def _digest_of(tool: str, arguments: object) -> str:
    """Hashes a tool call for its intent id. Ledgers store these ids, so this must never change."""
    call = [tool, to_jsonable_python(arguments or {})]
    text = json.dumps(call, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()


async def _send_with_intent(
    settings: ToolSettings,
    lease: Lease,
    tool: str,
    arguments: object,
    meta: dict[str, Any],
    send: Callable[..., Awaitable[Result]],
) -> Result:
    guesses = guesses_of(lease, "tool")
    digest = None if "epochd/intent" in meta else _digest_of(tool, arguments)
    while True:
        signed = {**meta, **_meta_for(lease, tool)}
        sending = guesses.begin(settings.server_id, digest)
        intent = str(meta.get("epochd/intent", sending.intent))
        lease.gateway_calls.unanswered[intent] = tool
        try:
            result = await send(meta={"epochd/intent": sending.intent, **signed})
        except BaseException as error:
            outcome = _outcome_of_error(error)
            guesses.end(sending, outcome)
            # The SDK raises a plain `RuntimeError` for a result that breaks the output schema.
            if outcome != "unanswered" or type(error) is RuntimeError:
                lease.gateway_calls.unanswered.pop(intent, None)
            if outcome != "replayed" or sending.owns_replay(is_error=True):
                raise
            continue
        guesses.end(sending, _outcome_of(result))
        if not isinstance(_refusal_of(result), CallInFlight):
            lease.gateway_calls.unanswered.pop(intent, None)
        if not is_replay(result) or sending.owns_replay(is_error=False):
            for answers in _collectors.get():
                answers.append(Answer(guesses, sending, result))
            return result


def _outcome_of_error(error: BaseException) -> Outcome:
    if not isinstance(error, MCPError):
        return "unanswered"
    # A JSON-RPC error has no `_meta`, so only the appended text marks it as a replay.
    if error.message.endswith(REPLAYED):
        return "replayed"
    is_unanswered = error.code in _UNANSWERED_CODES or error.message == _HTTP_ERROR
    return "unanswered" if is_unanswered else "error"


def _outcome_of(result: object) -> Outcome:
    marks = _meta_of(result)
    if "epochd/reason" in marks or marks.get("epochd/not-done"):
        return "no_effect"
    if is_replay(result):
        return "replayed"
    if marks.get("epochd/outcome") == "failed":
        return "failed"
    if marks.get("epochd/revision") is not None:
        return "written"
    return "delegated" if getattr(result, "task_id", None) else "no_effect"


async def raise_barrier(
    settings: ToolSettings, session: ClientSession | None, lease: Lease
) -> None:
    if session is None:
        raise UsageError("the barrier's MCP server is not connected; enter it before the grant")
    deadline = time.monotonic() + settings.barrier_wait
    while True:
        # Send a raw request, because `call_tool` would look the barrier up in the server's list of
        # tools.
        meta = _meta_for(lease, _BARRIER_TOOL)
        params = types.CallToolRequestParams(name=_BARRIER_TOOL, arguments={}, _meta=meta)
        request = types.CallToolRequest(params=params)
        result = await session.send_request(request, types.CallToolResult, try_seconds(deadline))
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
        # Fence the session instead of `Client.call_tool`, because one call of that method can send
        # several requests, and each request needs its own proof.
        return fence_part(self, super().session)

    async def call_tool(self, *args: Any, **options: Any) -> types.CallToolResult:
        with awaiting_tasks():
            return await super().call_tool(*args, **options)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_barrier(self._epochd, self.session, lease)
