"""The database of the maintenance tests, with or without the guard."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Any

import psycopg
from servers import Server, Servers
from support import PATIENCE, until


class Deployment(Servers):
    """A primary server behind an address, which a failover points at the standby."""

    def __init__(self, is_guarded: bool) -> None:
        super().__init__()
        self.is_guarded = is_guarded
        self.primary = self.empty(managed=False)
        if is_guarded:
            self.primary.install()
        self.app_url = self.take_over(None, self.primary)
        self.version = int(self.primary.sql("SHOW server_version_num")[0][0]) // 10_000
        self._standby: Server | None = None

    def connect(self, user: str = "admin", limit_s: int = PATIENCE) -> psycopg.Connection[Any]:
        options = f"-c statement_timeout={limit_s}s"
        return psycopg.connect(self.primary.url(user), autocommit=True, options=options)

    def execute(self, *statements: str, user: str = "admin") -> None:
        """Runs the statements in one transaction. A single statement runs in autocommit mode."""
        with self.connect(user) as db:
            db.execute("; ".join(filter(None, statements)).encode())

    def guard_call(self, call: str) -> str:
        """Returns the statement that calls a function of the guard, or "" without the guard."""
        return f"SELECT epoch_guard.{call}" if self.is_guarded else ""

    def protect(self, table: str, template: str) -> str:
        return self.guard_call(f"protect('{table}', '{template}')")

    def add_standby(self) -> None:
        """Adds a synchronous standby, so that a failover loses no acknowledged write."""
        source = f"--standby-of={self.primary.folder}:{self.primary.port}"
        # By default, commits after a crash wait up to 5 s for the standby to reconnect.
        self._standby = self._launch(source, "--set=wal_retrieve_retry_interval=100ms")
        self.execute("ALTER SYSTEM SET synchronous_standby_names = '*'", user="test")
        self.execute("SELECT pg_reload_conf()", user="test")
        is_caught_up = """SELECT 1 FROM pg_stat_replication
            WHERE state = 'streaming' AND sync_state = 'sync'"""
        until(lambda: self.primary.sql(is_caught_up, "test"))

    def fail_over(self) -> None:
        assert self._standby is not None
        self.take_over(self.primary, self._standby)
        self.primary, self._standby = self._standby, None


class Repack:
    """Debian's pg_repack for the deployment's version, as `scripts/tools pg-repack` unpacks it."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        root = Path(os.environ["EPOCHD_TEST_REPACK_ROOT"]).resolve()
        self._programs = root / f"usr/lib/postgresql/{deployment.version}"
        self._scripts = root / f"usr/share/postgresql/{deployment.version}/extension"
        self.is_available = self._programs.exists()

    def install(self) -> None:
        """Runs the extension's script. `CREATE EXTENSION` would need it in PostgreSQL's folders."""
        (script,) = self._scripts.glob("pg_repack--*.sql")
        library = str(self._programs / "lib/pg_repack.so")
        self._deployment.execute(
            script.read_text().replace("MODULE_PATHNAME", library), user="test"
        )

    def run(self) -> None:
        """Repacks every table that has a primary key."""
        server = self._deployment.primary
        command = [str(self._programs / "bin/pg_repack"), f"--host={server.folder}"]
        command += [f"--port={server.port}", "--username=test", "--dbname=postgres"]
        # The system may have no libpq.
        environment = {"LD_LIBRARY_PATH": str(server.programs.parent / "lib")}
        ran = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=2 * PATIENCE
        )
        # pg_repack exits with 0 even if it has given up on a table.
        assert ran.returncode == 0 and "ERROR" not in ran.stderr, ran.stderr
