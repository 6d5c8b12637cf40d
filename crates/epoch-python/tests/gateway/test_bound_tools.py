"""Tests MCP clients that are bound to a grant, or that Temporal's activities share."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from stage import Stage, long, needs_mcp, new_job
from support import PATIENCE, in_event_loop
from test_mcp import python_client

import epochd

pytestmark = needs_mcp
BIND = '"Bind each client to its grant"'


@pytest.mark.parametrize("library", ["mcp", pytest.param("fastmcp", marks=long)])
@in_event_loop
async def test_each_view_of_a_shared_client_keeps_its_own_grant(
    client: epochd.Client, stage: Stage, library: str
) -> None:
    shared = python_client(library, stage.tools("stdio"))
    async with shared, client.grant(new_job(), barriers=[shared]) as a:
        for_a = epochd.fence_tools(shared, grant=a)
        async with client.grant(new_job()) as b:
            for_b = epochd.fence_tools(shared, grant=b)
            # Both calls use the same intent id. If both views carried one grant, the second call
            # would be a replay.
            for view in (for_a, for_b):
                await view.call_tool("send", {"to": "ada"}, meta={"epochd/intent": "one"})
        plain = await shared.session.call_tool("send", {"to": "unbound"})
        assert plain.meta["epochd/reason"] == "CERTIFICATE_INVALID"
        with pytest.raises(epochd.UsageError, match=BIND):
            epochd.fence_tools(shared)
        for view in (for_b, epochd.fence_tools(shared, grant=b)):
            with pytest.raises(epochd.GrantLost, match="released"):
                await view.call_tool("send", {"to": "after the block"})
        await for_a.call_tool("send", {"to": "grace"})
    assert stage.take_mails() == ["ada", "ada", "grace"]


@pytest.mark.parametrize("library", ["agents", "mcp", pytest.param("fastmcp", marks=long)])
@in_event_loop
async def test_activities_share_a_server_but_no_call_takes_another_ones_grant(
    client: epochd.Client, stage: Stage, library: str
) -> None:
    """As in Temporal's plugin for OpenAI Agents, a task of the first activity makes the server."""
    from agents.mcp import MCPServerStreamableHttp
    from temporalio.testing import ActivityEnvironment

    (url,) = stage.tools("http", "--intent", "{arguments.to}")
    server = MCPServerStreamableHttp({"url": url}, client_session_timeout_seconds=PATIENCE)
    shared: Any = server if library == "agents" else python_client(library, [url])
    queue: asyncio.Queue[str] = asyncio.Queue()

    async def factory() -> None:
        epochd.fence_tools(shared)

    async def consume() -> None:
        await shared.call_tool("send", {"to": await queue.get()})

    async def first() -> None:
        async with client.grant(new_job()):
            await asyncio.create_task(factory())
            await shared.call_tool("send", {"to": "ada"})
            consumer = asyncio.create_task(consume())
            second_activity = asyncio.create_task(ActivityEnvironment().run(second))
            with pytest.raises(epochd.UsageError, match=BIND):
                await consumer
            await second_activity

    async def second() -> None:
        async with client.grant(new_job()):
            await shared.call_tool("send", {"to": "ada"})
            await queue.put("queued")

    async with shared:
        await ActivityEnvironment().run(first)
        with pytest.raises(epochd.UsageError, match=BIND):
            await shared.call_tool("send", {"to": "outside"})
    assert stage.take_mails() == ["ada", "ada"]
