"""Runs `forked_app` in real servers that import it once, and then fork two workers."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Callable

import pytest
from celery import Celery
from job_site import Site
from support import PATIENCE, until

import epochd

HERE = Path(__file__).parent
WORKERS = 2
#: As in `forked_app`, whose import would connect.
GRANTS_PER_JOB = 3


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with Site(tmp_path_factory.mktemp("forks")) as site:
        site.start_valkey()
        site.start_cluster(1)
        yield site


class Server(contextlib.ExitStack):
    """A server's master process, and what the cluster shows of it and of its workers."""

    def __init__(self, folder: Path, is_used: bool) -> None:
        super().__init__()
        self._folder, self._is_used = folder, is_used
        self._client = self.enter_context(epochd.connect())
        self.listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))

    def start(self, *command: str, **options: Any) -> None:
        path = os.pathsep.join([str(Path(epochd.__file__).parents[1]), str(HERE)])
        self.master = subprocess.Popen(
            command,
            cwd=self._folder,
            env={**os.environ, "PYTHONPATH": path, "USED": "yes" if self._is_used else ""},
            pass_fds=[self.listener.fileno()],
            start_new_session=True,
            **options,
        )
        self.enter_context(self.master)
        self.callback(self._kill)

    def request(self, job: str) -> None:
        connection = self.enter_context(socket.create_connection(self.listener.getsockname()))
        connection.sendall(f"GET /{job} HTTP/1.0\r\n\r\n".encode())

    def run_jobs(self, submit: Callable[[str], object], threads: int = 1) -> set[int]:
        """Keeps every thread of every worker in a job at once. Returns the workers' process ids."""
        batch = uuid.uuid4().hex
        (self._folder / batch).mkdir()
        jobs = [f"{batch}/{number}" for number in range(WORKERS * threads)]
        for job in jobs:
            submit(job)
        until(lambda: len(self._holders(batch)) == len(jobs) * GRANTS_PER_JOB)
        workers = set(self._holders(batch))
        assert len(workers - {self.master.pid}) == WORKERS
        (self._folder / batch / "finish").touch()
        until(lambda: all((self._folder / job).exists() for job in jobs))
        assert self._holders(batch) == []
        assert self.holds_its_scope() == self._is_used
        return workers

    def holds_its_scope(self) -> bool:
        return self.master.pid in self._holders(f"imports/{self.master.pid}/")

    def wait(self) -> None:
        assert self.master.wait(PATIENCE) == 0
        assert not self.holds_its_scope()

    def _holders(self, prefix: str) -> list[int]:
        """Returns the holder's process id for each held scope."""
        holders = [state.holder for state in self._client.list(prefix)]
        return [int(holder.rpartition(":")[2]) for holder in holders if holder]

    def _kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.master.pid, signal.SIGKILL)


@pytest.fixture(params=["unused", "used"])
def server(request: pytest.FixtureRequest, site: Site, tmp_path: Path) -> Iterator[Server]:
    with Server(tmp_path, is_used=request.param == "used") as server:
        yield server


def has_exited(process_id: int) -> bool:
    try:
        os.kill(process_id, 0)
    except ProcessLookupError:
        return True
    return False


@pytest.mark.parametrize("threads", [1, 3])
def test_uwsgi_serves_and_recycles_and_reloads_its_workers(server: Server, threads: int) -> None:
    server.start(
        os.environ["UWSGI_BIN"],
        *("--master", f"--processes={WORKERS}", "--module=forked_app", "--need-app"),
        *([f"--threads={threads}"] if threads > 1 else []),
        f"--http-socket=fd://{server.listener.fileno()}",
        *(f"--max-requests={2 * threads}", "--min-worker-lifetime=0"),
        # Otherwise the master would kill a worker that hangs at its exit.
        *("--worker-reload-mercy=3600", "--reload-mercy=3600"),
    )
    first = server.run_jobs(server.request, threads)
    assert server.run_jobs(server.request, threads) == first
    until(lambda: all(map(has_exited, first)))
    recycled = server.run_jobs(server.request, threads)
    server.master.send_signal(signal.SIGHUP)
    until(lambda: all(map(has_exited, recycled)))
    server.run_jobs(server.request, threads)
    server.master.send_signal(signal.SIGINT)
    # uWSGI's master runs no exit handlers, so its own grant is left to expire.
    assert server.master.wait(PATIENCE) == 0


@pytest.mark.parametrize("threads", [1, 3])
def test_gunicorn_serves_and_reloads_with_preload(server: Server, threads: int) -> None:
    server.start(
        *(sys.executable, "-m", "gunicorn", "--preload", f"--workers={WORKERS}", "forked_app"),
        f"--bind=fd://{server.listener.fileno()}",
        # A worker must accept no request that it has no thread for.
        *(f"--threads={threads}", f"--worker-connections={threads}", "--keep-alive=0"),
        *("--timeout=0", "--graceful-timeout=3600", "--no-control-socket"),
    )
    first = server.run_jobs(server.request, threads)
    server.master.send_signal(signal.SIGHUP)
    until(lambda: all(map(has_exited, first)))
    server.run_jobs(server.request, threads)
    server.master.terminate()
    server.wait()


def test_celerys_prefork_pool_runs_jobs(server: Server) -> None:
    server.start(sys.executable, str(HERE / "forked_celery.py"))
    with Celery(broker=os.environ["REDIS_URL"]) as app:
        server.run_jobs(lambda job: app.send_task("job", [job]))
    server.master.terminate()
    server.wait()


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_pool_of_multiprocessing_runs_jobs(server: Server, method: str) -> None:
    program = str(HERE / "forked_pool.py")
    server.start(sys.executable, program, method, stdin=subprocess.PIPE, text=True)
    jobs = server.master.stdin
    assert jobs is not None
    server.run_jobs(lambda job: print(job, file=jobs, flush=True))
    jobs.close()
    server.wait()
