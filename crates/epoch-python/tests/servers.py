"""PostgreSQL servers of a test's own, which it can stop, copy and promote."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import psycopg
from support import PATIENCE, epochctl, until

#: PostgreSQL refuses to run as root.
_USER = 65534 if os.geteuid() == 0 else None

#: As on a managed service: the administrator is no superuser, and may not call two functions.
MANAGED = """REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn, pg_control_system FROM PUBLIC;
    CREATE ROLE admin LOGIN CREATEROLE; CREATE ROLE owner ADMIN admin; CREATE ROLE app LOGIN;
    ALTER DATABASE postgres OWNER TO admin"""
TABLE = """CREATE TABLE entry (
        number bigserial PRIMARY KEY, id text, epoch bigint, body text, seconds float8,
        server text DEFAULT current_setting('cluster_name'));
    GRANT SELECT, INSERT ON entry TO app; GRANT USAGE ON entry_number_seq TO app"""
PROTECT = "SELECT epoch_guard.protect('entry', 'reports/{id}')"


def url_of(folder: Path, user: str) -> str:
    return f"postgresql://{user}@{str(folder).replace('/', '%2F')}:5432/postgres"


class Server:
    """It listens only on a socket in its folder. Its superuser is `test`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.data = folder / "data"
        self.name = folder.name

    def url(self, user: str = "admin") -> str:
        return url_of(self.folder, user)

    def run(self, program: str, *arguments: str) -> None:
        command = [os.path.join(os.environ["EPOCHD_TEST_POSTGRES_BIN"], program), *arguments]
        ran = subprocess.run(
            command,
            user=_USER,
            group=_USER,
            cwd=self.folder,
            env={"PATH": os.environ["PATH"], "LC_ALL": "C"},
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
        assert ran.returncode == 0, ran.stderr

    def start(self) -> Server:
        options = f"-h '' -k {self.folder} -F -c cluster_name={self.name} -c wal_level=logical"
        self.run("pg_ctl", "start", "-D", "data", "-l", "log", "-o", options)
        return self

    def stop(self, mode: str = "fast") -> Server:
        if (self.data / "postmaster.pid").exists():
            self.run("pg_ctl", "stop", "-D", "data", "-m", mode)
        return self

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
        self.folder.chmod(0o711)
        self._servers: list[Server] = []

    def close(self) -> None:
        for server in self._servers:
            server.stop("immediate")
        shutil.rmtree(self.folder)

    def _folder(self) -> Server:
        server = Server(self.folder / f"server{len(self._servers)}")
        server.folder.mkdir(mode=0o700)
        if _USER is not None:
            os.chown(server.folder, _USER, _USER)
        self._servers.append(server)
        return server

    def empty(self, managed: bool = True) -> Server:
        server = self._folder()
        server.run("initdb", "-D", "data", "-U", "test", "-A", "trust", "-E", "UTF8", "--no-sync")
        server.start().sql(MANAGED if managed else MANAGED.partition(";")[2], "test")
        return server

    def guarded(self, *arguments: str, managed: bool = True) -> Server:
        server = self.empty(managed)
        server.install(*arguments)
        server.sql(f"{TABLE}; {PROTECT}")
        return server

    # Each of these copies a server as it is now. The copy accepts writes after `take_over`.

    def base_backup(self, source: Server, *arguments: str) -> Server:
        copy = self._folder()
        copy.run("pg_basebackup", "-D", "data", "-d", source.url("test"), "-Ncfast", *arguments)
        return copy.start()

    def standby(self, source: Server) -> Server:
        copy = self.base_backup(source, "--write-recovery-conf")
        # From here on it lags.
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
        """It has the table's rows, and a new guard."""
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
        """Moves an address to the new server, as a name service would. Returns its URL."""
        if old is not None:
            old.stop("immediate")
        new.sql("SELECT pg_promote() WHERE pg_is_in_recovery()", "test")
        (self.folder / "next").symlink_to(new.folder)
        (self.folder / "next").replace(self.folder / "primary")
        return url_of(self.folder / "primary", "app")
