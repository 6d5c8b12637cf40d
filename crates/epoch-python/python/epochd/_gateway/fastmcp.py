"""Fences the client of FastMCP, which Pydantic AI and LangChain use."""

from __future__ import annotations

from typing import Any

from fastmcp import Client
from fastmcp.client.transports.config import MCPConfigTransport
from mcp import ClientSession

from .._errors import UsageError
from .._lease import Lease
from .mcp import awaiting_tasks, raise_barrier
from .tools import ToolSettings, fence_part


class FencedClient(Client[Any]):
    _epochd: ToolSettings

    @property
    def session(self) -> ClientSession:
        return fence_part(self, super().session)

    async def call_tool_mcp(self, *args: Any, **options: Any) -> Any:
        with awaiting_tasks():
            return await super().call_tool_mcp(*args, **options)

    def _epochd_prepare(self, _: ToolSettings) -> None:
        transport = self.transport
        if isinstance(transport, MCPConfigTransport) and len(transport.config.mcpServers) > 1:
            raise UsageError(
                "this client has several servers, and each would get the certificate; give the "
                "gateway a client of its own"
            )

    async def _epochd_barrier(self, lease: Lease) -> None:
        async with self:
            await raise_barrier(self._epochd, self.session, lease)
