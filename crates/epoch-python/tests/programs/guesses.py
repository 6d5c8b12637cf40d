"""Makes the calls of `tests/guesses.txt`, which `tests/system/gateway/guesses.rs` has parsed."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import sys
from collections.abc import Awaitable
from pathlib import Path
from typing import Any

import httpx
import mcp

import epochd

file = Path(sys.argv[1])
plan = json.loads(file.read_text())
#: The call that is being made, and its warnings.
call: dict[str, Any] = {}
warnings: list[str] = []


class Collector(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if record.levelno >= logging.WARNING:
            warnings.append(record.getMessage())


def lossy(send: Any) -> Any:
    async def send_or_lose(*args: Any, **options: Any) -> Any:
        if not call["loses_request"] and not call["loses_answer"]:
            return await send(*args, **options)
        if call["loses_answer"]:
            with contextlib.suppress(mcp.MCPError):
                await send(*args, **options)
        raise TimeoutError

    return send_or_lose


async def post(http: httpx.AsyncClient, row: Any, intent: str | None) -> str:
    headers = dict([call["header"]] if call["header"] else [])
    if intent:
        headers["Idempotency-Key"] = intent
    content = {"row": row["id"], "content": call["content"]}
    response = await http.post(row["route"], json=content, headers=headers)
    word = "ok" if response.is_success else "error"
    return word.upper() if "idempotent-replayed" in response.headers else word


async def call_tool(tools: mcp.Client, row: Any, intent: str | None) -> str:
    content = {"row": row["id"], "content": call["content"]}
    meta: Any = {"epochd/intent": intent} if intent else None
    try:
        result = await tools.call_tool(row["route"], content, meta=meta)
    except mcp.MCPError as error:
        return "ERROR" if "REPLAYED" in error.message else "error"
    marks = result.meta or {}
    if reason := marks.get("epochd/reason"):
        return str(reason).replace("INTENT_REUSED", "reused")
    word = "error" if result.is_error else "ok"
    return word.upper() if marks.get("epochd/replayed") else word


async def told_by(sent: Awaitable[str]) -> str:
    warnings.clear()
    try:
        word = await sent
    except TimeoutError:
        word = "lost"
    except epochd.IntentReused:
        word = "reused"
    for text, mark in [("an intent of your own", "(guess)"), ("epoch-gateway reopen", "(again)")]:
        word += mark * sum(text in warning for warning in warnings)
    return word


async def main() -> None:
    gateway = epochd.Gateway(plan["http"])
    transport: Any = httpx.AsyncHTTPTransport()
    transport.handle_async_request = lossy(transport.handle_async_request)
    http = httpx.AsyncClient(base_url=gateway.url, transport=transport, timeout=None)
    tools: Any = mcp.Client(plan["tools"])

    async def run_block(row: Any, block: Any) -> None:
        async with client.grant(block["scope"]) as g:
            for planned in block["calls"]:
                call.update(planned)
                intent = g.task_intent("step") if call["intent"] == "task" else call["intent"]
                if row["is_tool"]:
                    sent = call_tool(epochd.fence_tools(tools, grant=g), row, intent)
                else:
                    sent = post(gateway.bind(g, http), row, intent)
                told[-1].append(await told_by(sent))

    told: list[list[str]] = []
    async with epochd.connect(plan["endpoints"], ttl="10m") as client, http, tools:
        tools.session.send_request = lossy(tools.session.send_request)
        for row in plan["rows"]:
            told.append([])
            for number, blocks in enumerate(row["attempts"], 1):
                async with contextlib.AsyncExitStack() as stack:
                    if row["has_task"]:
                        await stack.enter_async_context(epochd.attempt(row["id"], number))
                    for block in blocks:
                        await run_block(row, block)
    file.write_text(json.dumps(told))


logging.getLogger("epochd").addHandler(Collector())
asyncio.run(main())
