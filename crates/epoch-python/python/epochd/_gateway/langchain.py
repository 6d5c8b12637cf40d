"""LangChain. An error of its MCP client that is not the transport's ends the run."""

from __future__ import annotations

from typing import Any

from langchain.mcp import MCPAdapter
from langchain_core.tools import BaseTool

from .._lease import Lease
from .tools import ToolSettings, fence, fence_part, raise_tool_barrier


class FencedAdapter(MCPAdapter):
    _epochd: ToolSettings

    @property
    def client(self) -> Any:
        return fence_part(self, super().client)

    async def list_tools(self, **options: Any) -> list[BaseTool]:
        if isinstance(self._epochd.source, Lease):
            # An adapter's tools call the client that it was made with, which views share.
            return await MCPAdapter(self.client).list_tools(**options)
        return await super().list_tools(**options)

    def _epochd_prepare(self, settings: ToolSettings) -> None:
        fence(self.client, settings)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_tool_barrier(self.client, lease)
