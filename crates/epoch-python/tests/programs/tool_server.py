"""A mail server on `mcp` or `fastmcp`: on stdio, or on the listening socket that it inherits."""

import os
import socket
import sys
import time
from typing import Any

import uvicorn
from mcp import MCPError

library, outbox, *listener = sys.argv[1:]


def send(to: str) -> str:
    """Sends a mail."""
    if to == "busy" and not os.path.exists(f"{outbox}.tried"):
        os.mkdir(f"{outbox}.tried")
        raise RuntimeError("try again")
    if to.startswith("-32") and not os.path.exists(f"{outbox}{to}"):
        os.mkdir(f"{outbox}{to}")
        raise MCPError(int(to), "try again")
    with open(outbox, "a") as file:
        print(to, file=file)
    if to == "crash":
        os._exit(1)
    while to == "slow" and not os.path.exists(f"{outbox}.go"):
        time.sleep(0.01)
    return "sent"


server: Any
if library == "mcp":
    from mcp.server.mcpserver import MCPServer

    server = MCPServer("mail", log_level="ERROR")
    app = server.streamable_http_app
else:
    os.environ.update(FASTMCP_CHECK_FOR_UPDATES="off", FASTMCP_SHOW_SERVER_BANNER="false")
    from fastmcp import FastMCP

    server = FastMCP("mail")
    app = server.http_app

server.tool()(send)
if listener:
    inherited = socket.socket(fileno=int(listener[0]))
    uvicorn.Server(uvicorn.Config(app(), log_level="error")).run([inherited])
else:
    server.run()
