"""Tests what differs between systems in installed wheels. `tests/scripts/wheels.sh` runs it."""

from __future__ import annotations

import multiprocessing
import os
import select
import subprocess
import sys

import epochd
import pytest
from epochd.testing import Cluster

RUN = ["epochctl", "run", "job", "--holder=h", "--ttl=10m", "--grace=200ms", "--"]
PATIENCE_SECONDS = 60

# A script that starts a daemon, which ignores TERM and keeps stdout open. The script exits when its
# stdin ends.
DAEMONISE = """
import os, signal, sys, time
if os.fork() == 0:
    os.setsid()
    if os.fork() == 0:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        os.write(1, b"ready")
        time.sleep(120)
    os._exit(0)
sys.stdin.read()
sys.exit(3)
"""


@pytest.mark.parametrize("program", ["epochd", "epochctl", "epoch-gateway"])
def test_the_program_is_on_the_path(program: str) -> None:
    assert subprocess.check_output([program, "--version"], text=True).startswith(program)


@pytest.mark.parametrize(("end", "code"), [("exit", 3), ("revoke", 124), ("kill", -9)])
def test_run_leaves_no_daemon(epochd_cluster: Cluster, end: str, code: int) -> None:
    command = [*RUN, sys.executable, "-c", DAEMONISE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
        assert run.stdin
        assert run.stdout
        assert run.stdout.read(5) == b"ready"
        if end == "exit":
            run.stdin.close()
        elif end == "revoke":
            epochd_cluster.revoke("job")
        else:
            run.kill()
        assert run.wait(PATIENCE_SECONDS) == code
        closed, _, _ = select.select([run.stdout], [], [], PATIENCE_SECONDS if end == "kill" else 0)
        assert closed, "the daemon lives on"


@pytest.mark.usefixtures("epochd_cluster")
def test_a_signal_that_run_was_started_to_ignore_stays_ignored() -> None:
    ignoring = ["/bin/sh", "-c", 'trap "" HUP; exec "$@"', "sh"]
    command = [*RUN, "/bin/sh", "-c", "kill -HUP $$; epochctl held"]
    assert subprocess.check_output([*ignoring, *command]) == b"held\n"


@pytest.mark.usefixtures("epochd_cluster")
def test_a_forked_child_takes_its_own_grant() -> None:
    def work() -> None:
        with client.grant(f"child/{os.getpid()}") as own:
            own.check()

    client = epochd.connect()
    with client.grant("parent") as g:
        child = multiprocessing.get_context("fork").Process(target=work, daemon=True)
        child.start()
        child.join(PATIENCE_SECONDS)
        assert child.exitcode == 0
        g.check()
