"""Fences LangChain's MCP adapter.

LangChain ends the run on any client error except a transport error, so a refusal needs no hook.
"""

from __future__ import annotations

from typing import Any

from langchain.mcp import MCPAdapter
from langchain_core.tools import BaseTool

from .._lease import Lease
from .source import Source
from .tools import fence, fence_part, raise_tool_barrier


class FencedAdapter(MCPAdapter):
    _epochd: Source

    @property
    def client(self) -> Any:
        return fence_part(self, super().client)

    async def list_tools(self, **options: Any) -> list[BaseTool]:
        if isinstance(self._epochd, Lease):
            # A tool calls the client with which its adapter was created, and all views share that
            # client. So create a new adapter, whose tools call this view's own client.
            return await MCPAdapter(self.client).list_tools(**options)
        return await super().list_tools(**options)

    def _epochd_prepare(self, source: Source) -> None:
        fence(self.client, source)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_tool_barrier(self.client, lease)
