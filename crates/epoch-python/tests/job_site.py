"""Starts the servers for the tests in `jobs/`.

Those tests need their own cluster, because they kill and pause its nodes.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from servers import Servers
from support import PATIENCE, epochctl, until

import epochd

#: `report` and `job` have no primary key, so that a duplicate effect shows as a second row.
_TABLES = """CREATE TABLE report (id text, body text); CREATE TABLE job (id text, body text);
    CREATE TABLE counter (id text PRIMARY KEY, value bigint);
    GRANT SELECT, INSERT ON report, job TO app; GRANT SELECT, INSERT, UPDATE ON counter TO app;
    SELECT epoch_guard.protect('counter', 'counters/{id}');
    SELECT epoch_guard.protect('report', 'reports/{id}'), epoch_guard.protect('job', 'jobs/{id}')"""
_TEMPORAL_SETTINGS = [
    "activity.enableStandalone=true",
    "frontend.enableServerVersionCheck=false",
    "frontend.WorkflowPauseEnabled=true",
    "system.enableActivityEagerExecution=true",
    # By default, Temporal fires each timer up to a second late.
    'history.timerProcessorMaxTimeShift="20ms"',
]


class Site(contextlib.ExitStack):
    """Starts servers, puts their addresses into environment variables, and stops them on exit."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self._nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.enter_context(mock.patch.dict(os.environ))

    def start(self, *command: str, **options: Any) -> subprocess.Popen[bytes]:
        process = self.enter_context(subprocess.Popen(command, cwd=self.folder, **options))
        self.callback(process.kill)
        return process

    def start_cluster(self, size: int) -> None:
        nodes = {id: [self._address() for _ in range(3)] for id in range(1, size + 1)}
        flags = [f"--node={id}={','.join(addresses)}" for id, addresses in nodes.items()]
        init = [os.environ["EPOCHD_BIN"], "init", "--open", f"--out={self.folder}/cluster", *flags]
        said = subprocess.check_output(init, text=True, stderr=subprocess.STDOUT)
        pin = next(word for word in said.split() if word.startswith("epochd-root:"))
        os.environ["EPOCH_PIN"] = os.environ["EPOCHD_TEST_PIN"] = pin
        os.environ["EPOCHCTL_ENDPOINTS"] = ",".join(client for client, _, _ in nodes.values())
        for id in nodes:
            self._start_node(id)
        self.wait_for_service()

    @contextlib.contextmanager
    def leader_killed(self) -> Iterator[None]:
        # `epochctl status` fails while a node is down, so this waits until all nodes are up.
        status = [os.environ["EPOCHCTL_BIN"], "status"]
        until(lambda: subprocess.run(status, capture_output=True).returncode == 0)
        leader = epochctl("status")["leader"]
        self._nodes[leader].kill()
        self._nodes[leader].wait()
        try:
            yield
        finally:
            self._start_node(leader)

    @contextlib.contextmanager
    def cluster_paused(self) -> Iterator[None]:
        for node in self._nodes.values():
            node.send_signal(signal.SIGSTOP)
            os.waitpid(node.pid, os.WUNTRACED)
        try:
            yield
        finally:
            for node in self._nodes.values():
                node.send_signal(signal.SIGCONT)
            self.wait_for_service()

    def restart_from(self, folder: str) -> None:
        """Replaces the nodes by those whose data folders are in `folder`."""
        for node in self._nodes.values():
            node.kill()
            node.wait()
        (self.folder / "cluster").rename(self.folder / "replaced")
        (self.folder / folder).rename(self.folder / "cluster")
        for id in self._nodes:
            self._start_node(id)

    def wait_for_service(self) -> None:
        with epochd.connect(deadline=PATIENCE) as client, client.grant("ready"):
            pass

    def start_database(self) -> None:
        self.database = self.enter_context(contextlib.closing(Servers())).guarded()
        self.database.sql(_TABLES)
        os.environ["DATABASE_URL"] = self.database.url("app")

    def bodies(self, table: str, id: str) -> list[str]:
        return [
            body for (body,) in self.database.sql(f"SELECT body FROM {table} WHERE id = '{id}'")
        ]

    def refusals(self, scope: str) -> list[str]:
        query = f"SELECT reason FROM epoch_guard.refusals WHERE scope = '{scope}'"
        return [reason for (reason,) in self.database.sql(query, "test")]

    def start_temporal(self, *settings: str) -> None:
        address = os.environ["TEMPORAL_ADDRESS"] = self._address()
        host, port = address.split(":")
        flags = [f"--ip={host}", f"--port={port}", "--headless", "--log-level=never"]
        flags += ["--disable-config-file", "--disable-config-env"]
        flags += [f"--dynamic-config-value={each}" for each in (*_TEMPORAL_SETTINGS, *settings)]
        server = self.start(
            os.environ["TEMPORAL_BIN"], "server", "start-dev", *flags, stdout=subprocess.PIPE
        )
        _read_until(server, f":{port}")

    def start_valkey(self) -> None:
        address = self._address()
        host, port = address.split(":")
        flags = ["--bind", host, "--port", port, "--save", ""]
        server = self.start(os.environ["VALKEY_BIN"], *flags, stdout=subprocess.PIPE)
        _read_until(server, "Ready to accept")
        os.environ["REDIS_URL"] = f"redis://{address}"

    def _start_node(self, id: int) -> None:
        flags = [f"--data-dir=cluster/node{id}", "--log=error"]
        self._nodes[id] = self.start(os.environ["EPOCHD_BIN"], "serve", *flags)

    def _address(self) -> str:
        """Reserves a port by binding a socket to it.

        The socket does not listen, so a server can still bind the same port.
        """
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reserved.getsockname()[1]}"


def _read_until(server: subprocess.Popen[bytes], text: str) -> None:
    assert server.stdout is not None
    assert any(text.encode() in line for line in server.stdout), "the server has ended"
