"""An agent of Pydantic AI. Its argument is a gateway's URL. The model `test` calls each tool."""

import asyncio
import sys

import epochd
from pydantic_ai import Agent
from pydantic_ai.mcp import MCPToolset


async def main(url: str) -> None:
    mail = MCPToolset(url)
    async with epochd.connect() as client, client.grant("jobs/42", wait=30, barriers=[mail]) as g:
        agent = Agent("test", toolsets=[epochd.fence_tools(mail, grant=g)])
        print((await agent.run("Mail the report.")).output)


asyncio.run(main(sys.argv[1]))
