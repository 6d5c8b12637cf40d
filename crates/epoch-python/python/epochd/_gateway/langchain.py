"""LangChain. An error of its MCP client that is not the transport's ends the run."""

from __future__ import annotations

from langchain.mcp import MCPAdapter

from .._lease import Lease
from .tools import ToolSettings, fence, raise_tool_barrier


class FencedAdapter(MCPAdapter):
    def _epochd_prepare(self, settings: ToolSettings) -> None:
        fence(self.client, settings)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_tool_barrier(self.client, lease)
