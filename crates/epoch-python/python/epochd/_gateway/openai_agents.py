"""Fences an MCP server of OpenAI Agents.

By default that SDK turns every tool error into text for the model, but a lost grant must end the
run.
"""

from __future__ import annotations

import functools
import json
from typing import Any

from agents import RunContextWrapper
from agents.mcp import MCPServer
from agents.tool import ToolErrorFunction
from mcp.types import CallToolResult, ReadResourceResult, TextContent

from .._errors import Error
from .._lease import Lease
from .._private_parts import require_parts
from .ending import causes_of
from .mcp import REPLAYED, call_fenced, fence_resource, is_replay, raise_barrier
from .source import Source


class FencedServer(MCPServer):
    _epochd: Source

    async def call_tool(
        self, tool_name: str, arguments: dict[str, Any] | None, meta: dict[str, Any] | None = None
    ) -> CallToolResult:
        # At run time, `super()` is the concrete server class and not the abstract `MCPServer`.
        own: Any = super()
        send = functools.partial(own.call_tool, tool_name, arguments)
        result: CallToolResult = await call_fenced(self._epochd, tool_name, arguments, meta, send)
        structured = result.structured_content
        hides_content = self.use_structured_content and structured is not None
        if is_replay(result) and hides_content and not result.is_error:
            # The SDK would show the model only the structured content, which cannot carry the
            # replay notice. So both are passed as text.
            texts = (json.dumps(structured, ensure_ascii=False), REPLAYED)
            content = [TextContent(type="text", text=text) for text in texts]
            return result.model_copy(update={"content": content, "structured_content": None})
        return result

    async def read_resource(self, uri: str) -> ReadResourceResult:
        await fence_resource(self._epochd, getattr(self, "session", None))
        return await super().read_resource(uri)

    def _epochd_prepare(self, _: Source) -> None:
        require_parts("agents.MCPServer", MCPServer)

    def _get_failure_error_function(
        self, agent_failure_error_function: ToolErrorFunction | None
    ) -> ToolErrorFunction | None:
        describe = super()._get_failure_error_function(agent_failure_error_function)
        if describe is None:
            return None

        def describe_or_end(context: RunContextWrapper[Any], error: Exception) -> Any:
            # A refusal that the model can mend is a result, and never an error of this package.
            if any(isinstance(cause, Error) for cause in causes_of(error)):
                raise error
            return describe(context, error)

        return describe_or_end

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_barrier(getattr(self, "session", None), lease)
