"""Calls a tool with the plain `mcp` client. The arguments are the command of a stdio server."""

import asyncio
import os
import sys

import epochd
from mcp import Client, StdioServerParameters


async def main(server: list[str]) -> None:
    wrapper = StdioServerParameters(
        command="epoch-gateway",
        args=["stdio", "--scope-prefix", "jobs/", "--", *server],
        env={name: value for name, value in os.environ.items() if name.startswith("EPOCH")},
    )
    mail = Client(wrapper)
    async with epochd.connect() as client, mail, client.grant("jobs/42", barriers=[mail]) as g:
        tools = epochd.fence_tools(mail, grant=g)
        print((await tools.call_tool("send", {"to": "grace"})).structured_content)


asyncio.run(main(sys.argv[1:]))
