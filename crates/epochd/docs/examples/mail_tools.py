"""An MCP server that knows nothing of epochs: on stdio, or on the address in its argument."""

import sys

from mcp.server.mcpserver import MCPServer

server = MCPServer("mail", log_level="WARNING")


@server.tool()
def send(to: str) -> str:
    """Sends the report."""
    with open("outbox.txt", "a") as outbox:
        print(to, file=outbox)
    return "sent"


if len(sys.argv) > 1:
    host, port = sys.argv[1].split(":")
    server.run("streamable-http", host=host, port=int(port))
else:
    server.run()
