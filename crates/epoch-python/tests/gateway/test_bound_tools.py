"""Tests MCP clients that are bound to a grant, and when a repeated call counts as a retry."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from stage import Stage, long, needs_mcp, new_job
from support import in_event_loop
from test_mcp import python_client

import epochd

pytestmark = needs_mcp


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
        epochd.fence_tools(shared)
        for view in (for_b, epochd.fence_tools(shared, grant=b)):
            with pytest.raises(epochd.GrantLost, match="released"):
                await view.call_tool("send", {"to": "after the block"})
        await for_a.call_tool("send", {"to": "grace"})
        with pytest.raises(epochd.UsageError, match="other settings"):
            epochd.fence_tools(for_a)
    assert stage.take_mails() == ["ada", "ada", "grace"]


ANSWERS: dict[str, dict[str, object]] = {
    "write": {"epochd/revision": 2},
    "failure": {"epochd/outcome": "failed"},
    "read": {},
    "replay": {"epochd/revision": 1, "epochd/replayed": True},
    "refusal": {"epochd/reason": "CALL_IN_FLIGHT"},
}


@pytest.mark.parametrize("own_intent", [None, {"epochd/intent": "own"}])
@pytest.mark.parametrize("began", ["before", "after"])
@pytest.mark.parametrize("other", [*ANSWERS, "unanswered", "running"])
@in_event_loop
async def test_only_what_may_be_a_later_write_ends_a_guessed_retry(
    client: epochd.Client, other: str, began: str, own_intent: Any
) -> None:
    from epochd._gateway.mcp import call_fenced
    from epochd._gateway.tools import ToolSettings

    async def intent_of_scale_to_3() -> Any:
        send = mock.AsyncMock(side_effect=TimeoutError)
        with pytest.raises(TimeoutError):
            await call_fenced(settings, "scale", 3, None, send)
        return send.call_args.kwargs["meta"]["epochd/intent"]

    async with client.grant(new_job()) as g:
        settings = ToolSettings(g._lease, 0, "server")
        answer: asyncio.Future[object] = asyncio.Future()
        call = asyncio.create_task(
            call_fenced(settings, "scale", 0, own_intent, lambda **_: answer)
        )
        if began == "before":
            await asyncio.sleep(0)
        first = await intent_of_scale_to_3()
        await asyncio.sleep(0)
        if other in ANSWERS:
            answer.set_result(SimpleNamespace(meta=ANSWERS[other]))
            await call
        elif other == "unanswered":
            call.cancel()
            await asyncio.wait([call])
        is_new = await intent_of_scale_to_3() != first
    assert is_new == (began == "after" and other not in ("read", "replay", "refusal"))
