"""Fences Pydantic AI's MCP toolset.

Pydantic AI ends the run on any error that is not from the MCP server, so a refusal needs no hook.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from pydantic_ai import ToolReturn
from pydantic_ai.exceptions import ModelRetry, ToolFailed
from pydantic_ai.mcp import MCPToolset

from .._lease import Lease
from .mcp import REPLAYED, collected_answers, is_replay
from .source import Source
from .tools import fence, fence_part, raise_tool_barrier


class FencedToolset(MCPToolset[Any]):
    _epochd: Source

    @property
    def client(self) -> Any:
        return fence_part(self, vars(self)["client"])

    @client.setter
    def client(self, client: Any) -> None:
        # If `auth` or `headers` is a function, each run's copy of the toolset gets a new client.
        vars(self)["client"] = client

    async def call_tool(self, *args: Any, **options: Any) -> Any:
        """Adds the replay notice, which Pydantic AI drops from a result with structured content."""
        with collected_answers() as answers:
            try:
                value = await super().call_tool(*args, **options)
            except (ModelRetry, ToolFailed) as error:
                if answers and is_replay(answers[-1].result) and REPLAYED not in error.message:
                    error.message += f"\n{REPLAYED}"
                raise
        if not answers or not is_replay(answers[-1].result):
            return value
        if isinstance(value, ToolReturn):
            return replace(value, return_value=_with_notice(value.return_value))
        return _with_notice(value)

    def _epochd_prepare(self, source: Source) -> None:
        fence(self.client, source)

    async def _epochd_barrier(self, lease: Lease) -> None:
        await raise_tool_barrier(self.client, lease)


def _with_notice(value: object) -> object:
    parts = value if isinstance(value, list) else [value]
    return value if REPLAYED in parts else [value, REPLAYED]
