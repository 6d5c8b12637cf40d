"""A mail server on `mcp` or `fastmcp`: on stdio, or on the listening socket that it inherits.

In the mode `subjects`, the server uses `mcp`, and its tool requires a subject. In the mode
`reads`, it also counts the mails, in a tool and in a resource.
"""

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
    with open(outbox, "a") as file:
        print(to, file=file)
    if to == "crash":
        os._exit(1)
    while to == "slow" and not os.path.exists(f"{outbox}.go"):
        time.sleep(0.01)
    return "sent"


def count() -> int:
    """Counts the mails."""
    with open(outbox) as file:
        return len(file.readlines())


def send_with_subject(to: str, subject: str) -> str:
    """Sends a mail."""
    sent = send(to)
    if subject == "fail":
        raise MCPError(-32600, "it failed after the mail")
    return sent


server: Any
if library != "fastmcp":
    from mcp.server.caching import CacheHint
    from mcp.server.mcpserver import MCPServer

    cached = CacheHint(ttl_ms=600_000)
    server = MCPServer("mail", log_level="ERROR", cache_hints={"resources/read": cached})
    app = server.streamable_http_app
else:
    os.environ.update(FASTMCP_CHECK_FOR_UPDATES="off", FASTMCP_SHOW_SERVER_BANNER="false")
    from fastmcp import FastMCP

    server = FastMCP("mail")
    app = server.http_app

server.tool(name="send")(send_with_subject if library == "subjects" else send)
if library == "reads":
    server.tool()(count)
    server.resource("mail://count")(count)
if listener:
    inherited = socket.socket(fileno=int(listener[0]))
    uvicorn.Server(uvicorn.Config(app(), log_level="error")).run([inherited])
else:
    server.run()
