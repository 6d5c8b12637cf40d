"""Pydantic AI. An error of its MCP client that is not the server's ends the run."""

from __future__ import annotations

from typing import Any

from pydantic_ai import RunContext
from pydantic_ai.mcp import MCPToolset

from .._lease import Lease
from .tools import ToolSettings, fence, raise_tool_barrier


class FencedToolset(MCPToolset[Any]):
    _epochd: ToolSettings

    async def for_run(self, ctx: RunContext[Any]) -> FencedToolset:
        # If `auth` or `headers` is a function, each run gets a new client.
        toolset = await super().for_run(ctx)
        fence(toolset.client, self._epochd)
        return toolset

    def _epochd_prepare(self, settings: ToolSettings) -> None:
        fence(self.client, settings)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_tool_barrier(self.client, lease)
