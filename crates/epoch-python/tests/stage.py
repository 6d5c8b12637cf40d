"""Starts real gateways, and the upstreams behind them."""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import threading
import uuid
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx
import pytest
from support import IS_LONG, PATIENCE, TESTS, until

HAS_MCP = sys.version_info >= (3, 11)
needs_mcp = pytest.mark.skipif(not HAS_MCP, reason="installed from Python 3.11 on")
long = pytest.mark.skipif(not (IS_LONG and HAS_MCP), reason="scripts/test long-newest runs it")


def new_job() -> str:
    return f"jobs/{uuid.uuid4().hex}"


class Api(ThreadingHTTPServer):
    """A mail API that cannot fence.

    It also has `/fail`, `/hang`, `/digest`, `/redirect?URL`, `/order?URL` (303) and `/counter`.
    """

    def __init__(self, outbox: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.outbox = outbox
        self.seen: list[Message] = []
        #: The method and the path of each request.
        self.lines: list[str] = []
        self.counter = b"0"
        self.may_answer = threading.Event()
        #: The HTTP statuses with which the API rejects its next requests.
        self.rejections: list[int] = []


class _Handler(BaseHTTPRequestHandler):
    server: Api

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path, _, query = self.path.partition("?")
        self.server.seen.append(self.headers)
        self.server.lines.append(f"{self.command} {path}")
        if self.server.rejections:
            self.send_error(self.server.rejections.pop(0))
            return
        if path == "/mail" and body:
            with self.server.outbox.open("a") as outbox:
                outbox.write(f"{json.loads(body)['to']}\n")
        elif path == "/hang":
            self.server.may_answer.wait(PATIENCE)
        elif path == "/counter" and body:
            self.server.counter = body
        answer = self.server.counter if path == "/counter" else b"{}"
        is_challenged = path == "/digest" and "Authorization" not in self.headers
        self.send_response(
            401 if is_challenged else {"/fail": 500, "/order": 303, "/redirect": 307}.get(path, 200)
        )
        self.send_header("WWW-Authenticate", 'Digest realm="mail", nonce="1", qop="auth"')
        self.send_header("Location", query)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_PUT = do_DELETE = do_POST


class Stage(contextlib.ExitStack):
    """Starts servers that share one ledger and one outbox, and stops them on exit."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.ledger = folder / "ledger.db"
        self._outbox = folder / "outbox.txt"
        self._outbox.touch()
        self._taken = 0
        self._program = os.environ["EPOCH_GATEWAY_BIN"]
        self._flags = ["--ledger", str(self.ledger), "--scope-prefix", "jobs/"]
        self._flags += ["--pin", os.environ["EPOCH_PIN"]]
        self._flags += ["--endpoints", os.environ["EPOCHCTL_ENDPOINTS"]]
        self.ask("init")

    def take_mails(self) -> list[str]:
        mails = self._outbox.read_text().splitlines()
        taken, self._taken = self._taken, len(mails)
        return mails[taken:]

    def api(self) -> Api:
        api = self.enter_context(Api(self._outbox))
        threading.Thread(target=api.serve_forever, args=[0.01]).start()
        self.callback(api.shutdown)
        self.callback(api.may_answer.set)
        return api

    def gateway(self, upstream: str, *flags: str) -> str:
        """Starts a gateway in front of `upstream`, and returns its URL."""
        log = self.folder / f"{uuid.uuid4().hex}.log"
        command = [self._program, "--listen", "127.0.0.1:0", "--upstream", upstream]
        with log.open("w") as errors:
            process = self._start([*command, *self._flags, *flags], stderr=errors)

        def address() -> str | None:
            assert process.poll() is None, log.read_text()
            found = re.search(r'"address":"([^"]+)"', log.read_text())
            return found[1] if found else None

        until(address)
        return f"http://{address()}"

    def wrapper(self, server: list[str], *flags: str) -> list[str]:
        return [self._program, "stdio", *self._flags, "--log", "warn", *flags, "--", *server]

    def tool_server(self, library: str = "mcp") -> list[str]:
        return [sys.executable, str(TESTS / "programs/tool_server.py"), library, str(self._outbox)]

    def tools(self, transport: str, *flags: str, library: str = "mcp") -> list[str]:
        """Returns a fenced MCP server, as `[URL]` of its gateway or as the command for stdio."""
        if transport == "stdio":
            return self.wrapper(self.tool_server(library), *flags)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            upstream, fd = f"http://127.0.0.1:{listener.getsockname()[1]}/mcp", listener.fileno()
            self._start([*self.tool_server(library), str(fd)], pass_fds=[fd])
        url = self.gateway(upstream, "--mcp", *flags)
        httpx.get(upstream, timeout=PATIENCE, headers={"Accept": "text/plain"})
        return [f"{url}/mcp"]

    def ask(self, *arguments: str) -> str:
        command = [self._program, *arguments, "--ledger", str(self.ledger)]
        return subprocess.check_output(command, text=True, timeout=PATIENCE)

    def refusals(self, scope: str) -> list[tuple[str, str]]:
        """Returns the holder and the reason of each refusal in `scope`."""
        rows = json.loads(self.ask("refusals", "-o", "json"))
        return [(row["holder"], row["reason"]) for row in rows if row["scope"] == scope]

    def _start(self, command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        process = self.enter_context(subprocess.Popen(command, **options))
        self.callback(process.kill)
        return process
