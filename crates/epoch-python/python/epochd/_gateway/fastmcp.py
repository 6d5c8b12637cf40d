"""The client of FastMCP, which Pydantic AI and LangChain use."""

from __future__ import annotations

from typing import Any

from fastmcp import Client
from fastmcp.client.transports.config import MCPConfigTransport
from mcp import ClientSession

from .._current import current_lease
from .._errors import UsageError
from .._lease import Lease
from .mcp import raise_barrier
from .tools import ToolSettings, fence


class FencedClient(Client[Any]):
    _epochd: ToolSettings

    @property
    def session(self) -> ClientSession:
        return fence(super().session, self._epochd)

    async def _resolve_claimed_result(self, name: str, result: Any, *args: Any, **more: Any) -> Any:
        """Waits for a task. If the wait fails, the call that began the task has no answer."""
        lease = current_lease(self._epochd.scope_prefix)
        begun = lease.tool_tasks.pop(getattr(result, "task_id", ""), None) if lease else None
        try:
            return await super()._resolve_claimed_result(name, result, *args, **more)
        except BaseException:
            if lease and begun:
                call, intent = begun
                lease.unanswered.setdefault(call, []).append(intent)
            raise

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
