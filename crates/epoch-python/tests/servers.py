"""PostgreSQL servers of a test's own, which it can stop, copy and promote.

Each server runs under `launch-postgres`, whose `--help` lists the commands.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import psycopg
from support import PATIENCE, epochctl, until

#: Imitates a managed service: the administrator is not a superuser, and may not call two system
#: functions.
MANAGED = """REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn, pg_control_system FROM PUBLIC;
    CREATE ROLE admin LOGIN CREATEROLE; CREATE ROLE owner ADMIN admin; CREATE ROLE app LOGIN;
    ALTER DATABASE postgres OWNER TO admin"""
TABLE = """CREATE TABLE entry (
        number bigserial PRIMARY KEY, id text, epoch bigint, body text, seconds float8,
        server text DEFAULT current_setting('cluster_name'));
    GRANT SELECT, INSERT ON entry TO app; GRANT USAGE ON entry_number_seq TO app"""
PROTECT = "SELECT epoch_guard.protect('entry', 'reports/{id}')"


def url_of(folder: Path, port: int, user: str) -> str:
    return f"postgresql://{user}@{str(folder).replace('/', '%2F')}:{port}/postgres"


class Server:
    """A PostgreSQL server that listens only on a socket in its folder. Its superuser is `test`."""

    def __init__(self, name: str, *flags: str) -> None:
        settings = [f"--set=cluster_name={name}", "--set=wal_level=logical"]
        self._launcher = subprocess.Popen(
            [os.environ["LAUNCH_POSTGRES_BIN"], "--superuser=test", *settings, *flags],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        ready = self._answer()
        self.name = name
        self.folder = Path(ready["folder"])
        self.port: int = ready["port"]
        self.programs = Path(ready["programs"])

    def _answer(self) -> Any:
        assert self._launcher.stdout is not None
        line = self._launcher.stdout.readline()
        assert line, "launch-postgres has failed: see its stderr"
        return json.loads(line)

    def _command(self, command: str) -> Server:
        print(command, file=self._launcher.stdin, flush=True)
        self._answer()
        return self

    def start(self) -> Server:
        return self._command("start")

    def stop(self) -> Server:
        return self._command("stop")

    def crash(self) -> Server:
        return self._command("crash")

    def close(self) -> None:
        self._launcher.terminate()
        self._launcher.communicate(timeout=PATIENCE)

    def url(self, user: str = "admin") -> str:
        return url_of(self.folder, self.port, user)

    def run(self, program: str, *arguments: str) -> None:
        """Runs one of PostgreSQL's client programs in the server's folder."""
        ran = subprocess.run(
            [str(self.programs / program), *arguments],
            cwd=self.folder,
            env={"PATH": os.environ["PATH"], "LC_ALL": "C"},
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
        assert ran.returncode == 0, ran.stderr

    def sql(self, sql: str, user: str = "admin") -> list[Any]:
        with psycopg.connect(self.url(user), autocommit=True) as db:
            cursor = db.execute(sql.encode())
            return cursor.fetchall() if cursor.description else []

    def guard(self, *arguments: str) -> Any:
        return epochctl("guard", *arguments, "--database", self.url())

    def install(self, *arguments: str) -> Any:
        pin = os.environ["EPOCHD_TEST_PIN"]
        return self.guard("install", "--pin", pin, "--owner=owner", "--writer=app", *arguments)

    def problems(self) -> str:
        return " ".join(problem["problem"] for problem in self.guard("status")["problems"])


class Servers:
    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="epochd-pg-"))
        self._servers: list[Server] = []

    def close(self) -> None:
        for server in self._servers:
            server.close()
        shutil.rmtree(self.folder)

    def _launch(self, *flags: str) -> Server:
        server = Server(f"server{len(self._servers)}", *flags)
        self._servers.append(server)
        return server

    def empty(self, managed: bool = True) -> Server:
        server = self._launch()
        server.sql(MANAGED if managed else MANAGED.partition(";")[2], "test")
        return server

    def guarded(self, *arguments: str, managed: bool = True) -> Server:
        server = self.empty(managed)
        server.install(*arguments)
        server.sql(f"{TABLE}; {PROTECT}")
        return server

    # Each of the following methods copies a server in its current state. The copy accepts writes
    # after `take_over`.

    def base_backup(self, source: Server) -> Server:
        return self._launch(f"--backup-of={source.folder}:{source.port}")

    def standby(self, source: Server) -> Server:
        copy = self._launch(f"--standby-of={source.folder}:{source.port}")
        # Disconnect the standby, so that it misses all later writes.
        copy.sql("ALTER SYSTEM SET primary_conninfo = ''", "test")
        copy.sql("SELECT pg_reload_conf()", "test")
        until(lambda: not copy.sql("SELECT 1 FROM pg_stat_wal_receiver", "test"))
        return copy

    def dump(self, source: Server) -> Server:
        copy = self.empty()
        copy.run("pg_dump", "-Fc", "-f", "dump", source.url("test"))
        copy.run("pg_restore", "--exit-on-error", "-d", copy.url("test"), "dump")
        return copy

    def logical_replica(self, source: Server, protect_first: bool = False) -> Server:
        """Returns a logical replica that has the table's rows, and a newly installed guard."""
        copy = self.empty()
        copy.sql(TABLE)
        if protect_first:
            copy.install()
            copy.sql(PROTECT)
        source.sql(f"CREATE PUBLICATION {copy.name} FOR TABLE entry", "test")
        subscribe = f"CREATE SUBSCRIPTION {copy.name} CONNECTION '{source.url('test')}'"
        copy.sql(f"{subscribe} PUBLICATION {copy.name}", "test")
        until(lambda: copy.sql("SELECT 1 FROM pg_subscription_rel WHERE srsubstate IN ('s', 'r')"))
        if not protect_first:
            copy.install()
            copy.sql(PROTECT)
        copy.sql(f"DROP SUBSCRIPTION {copy.name}", "test")
        copy.sql("SELECT setval('entry_number_seq', max(number)) FROM entry")
        return copy

    def take_over(self, old: Server | None, new: Server) -> str:
        """Points an address at the new server, as DNS would. Returns the address's URL."""
        if old is not None:
            old.crash()
        new.sql("SELECT pg_promote() WHERE pg_is_in_recovery()", "test")
        (self.folder / "next").symlink_to(new.folder / f".s.PGSQL.{new.port}")
        (self.folder / "next").replace(self.folder / ".s.PGSQL.5432")
        return url_of(self.folder, 5432, "app")
