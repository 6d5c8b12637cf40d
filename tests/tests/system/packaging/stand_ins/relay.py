"""usage: relay.py LOCAL_PORT HOST PORT

Forwards TCP connections, as a Service, a published port or `kubectl port-forward` does.
"""

from __future__ import annotations

import random
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from threading import Thread

Address = tuple[str, int]


def relay(listen: Address, backends: Callable[[], list[Address]]) -> None:
    """Gives each connection to one of the current backends. Never returns."""
    with socket.create_server(listen) as listener:
        print("Forwarding from {}:{} ->".format(*listener.getsockname()), flush=True)
        while True:
            client, _ = listener.accept()
            Thread(target=serve, args=(client, backends()), daemon=True).start()


def serve(client: socket.socket, backends: list[Address]) -> None:
    with client, suppress(OSError):
        if not backends:
            return
        with socket.create_connection(random.choice(backends)) as backend:
            Thread(target=copy, args=(client, backend), daemon=True).start()
            copy(backend, client)


def copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    local_port, host, port = sys.argv[1:]
    relay(("127.0.0.1", int(local_port)), lambda: [(host, int(port))])
