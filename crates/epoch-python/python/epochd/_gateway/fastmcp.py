"""Fences the client of FastMCP, which Pydantic AI and LangChain use."""

from __future__ import annotations

from typing import Any

from fastmcp import Client
from fastmcp.client.transports.config import MCPConfigTransport
from mcp import ClientSession

from .._errors import UsageError
from .._lease import Lease
from .mcp import awaiting_tasks, raise_barrier
from .source import Source, lease_from
from .tools import fence, fence_part


class FencedClient(Client[Any]):
    _epochd: Source

    @property
    def session(self) -> ClientSession:
        return fence_part(self, super().session)

    async def call_tool_mcp(self, *args: Any, **options: Any) -> Any:
        with awaiting_tasks():
            return await super(FencedClient, self._epochd_bound()).call_tool_mcp(*args, **options)

    async def read_resource_mcp(self, *args: Any, **options: Any) -> Any:
        return await super(FencedClient, self._epochd_bound()).read_resource_mcp(*args, **options)

    def _epochd_bound(self) -> FencedClient:
        """Chooses the grant in the caller's task, because FastMCP sends from another task."""
        lease = lease_from(self._epochd)
        return self if lease is None or lease is self._epochd else fence(self, lease)

    def _epochd_prepare(self, _: Source) -> None:
        transport = self.transport
        if isinstance(transport, MCPConfigTransport) and len(transport.config.mcpServers) > 1:
            raise UsageError(
                "this client has several servers, and each would get the certificate; give the "
                "gateway a client of its own"
            )

    async def _epochd_barrier(self, lease: Lease) -> None:
        async with self:
            await raise_barrier(self.session, lease)
