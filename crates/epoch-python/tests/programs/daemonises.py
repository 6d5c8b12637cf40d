"""Forks, closes every descriptor, opens sockets of its own, and uses the client again."""

from __future__ import annotations

import gc
import multiprocessing
import os
import resource
import socket
import sys
import warnings

import epochd

# From 3.12, Python warns of every fork in a process with threads.
warnings.simplefilter("ignore", DeprecationWarning)
how, scope = sys.argv[1], sys.argv[2]
FILES_MAX = 2048
resource.setrlimit(resource.RLIMIT_NOFILE, (FILES_MAX, FILES_MAX))


def use(name: str) -> epochd.Grant:
    with client.grant(f"{scope}/{name}") as g:
        return g


def daemon(pairs: int) -> None:
    os.closerange(3, FILES_MAX)
    sockets = [socket.socketpair() for _ in range(pairs)]
    for pair in sockets:
        for end in pair:
            end.send(b"own")
    inherited.clear()
    gc.collect()
    use("daemon")
    print("granted")
    for pair in sockets:
        assert [end.recv(64, socket.MSG_DONTWAIT) for end in pair] == [b"own", b"own"]


def fork() -> None:
    """Forks, and returns only in the child. The parent exits with the child's status."""
    if child := os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))


client = epochd.connect()
inherited: list[object] = [use("parent"), epochd.connect()]
if how == "multiprocessing":
    process = multiprocessing.get_context("fork").Process(target=daemon, args=(50,))
    process.start()
    process.join()
    sys.exit(process.exitcode)
fork()
if how == "twice":
    os.closerange(3, FILES_MAX)
    inherited.append(use("child"))
    fork()
daemon({"no sockets": 0, "crowded": 600}.get(how, 50))
