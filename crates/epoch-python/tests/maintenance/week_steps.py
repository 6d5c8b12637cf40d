"""A database administrator's week: the schema, and each maintenance step.

Without the guard, a step runs the same statements, except for the calls of the guard's functions.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable, Iterator

from support import PATIENCE, until
from week_database import Deployment, Repack
from week_workers import BUSY_ACCOUNTS, Load

ACCOUNTS = 20_000
OLD_ENTRIES = 100_000
ACCOUNT_TEMPLATE = "accounts/{id}"
ENTRY_TEMPLATE = "accounts/{account}"

BACKFILL = "backfill"
REPACK = "pg_repack"
KILL = "killed backend"
FAILOVER = "failover"
#: The steps that end all connections.
OUTAGES = (KILL, FAILOVER)

_SCHEMA = f"""
    CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL DEFAULT 0, note text);
    CREATE TABLE entry (period int, id uuid, account int, number bigint, epoch bigint,
        PRIMARY KEY (period, id)) PARTITION BY LIST (period);
    CREATE TABLE entry_0 PARTITION OF entry FOR VALUES IN (0);
    CREATE TABLE entry_1 PARTITION OF entry FOR VALUES IN (1);
    GRANT SELECT, INSERT, UPDATE ON account, entry TO app;
    INSERT INTO account (id) SELECT generate_series(1, {ACCOUNTS});
    INSERT INTO entry SELECT 0, gen_random_uuid(), {BUSY_ACCOUNTS} + 1 + n % 1000, n, 0
        FROM generate_series(1, {OLD_ENTRIES}) n;
    ANALYZE account, entry"""


class Maintenance:
    def __init__(self, deployment: Deployment, load: Load) -> None:
        self._db = deployment
        self._load = load
        self.repack = Repack(deployment)
        self._protect_entry = deployment.protect("entry", ENTRY_TEMPLATE)
        self._pause = deployment.guard_call("override('maintenance', pause_writers => true)")

    def create_schema(self) -> None:
        self._db.execute(
            _SCHEMA, self._db.protect("account", ACCOUNT_TEMPLATE), self._protect_entry
        )
        if self.repack.is_available:
            self.repack.install()

    def steps(self) -> dict[str, Callable[[], None]]:
        """Returns the steps in their order. The workers write between any two of them."""
        return {
            "pg_dump": self._dump,
            "CREATE PARTITION OF": self._create_partition,
            "CREATE PARTITION OF, protect": self._create_and_protect_partition,
            "ATTACH PARTITION": self._attach_partition,
            "protect, after rows arrived": self._protect_again,
            "ATTACH, protect, beside pg_dump": self._attach_beside_a_dump,
            "DETACH PARTITION": lambda: self._detach("entry_1", ""),
            "DETACH PARTITION CONCURRENTLY": self._detach_concurrently,
            "column changes": self._change_columns,
            BACKFILL: self._backfill,
            "VACUUM FULL": lambda: self._db.execute("VACUUM FULL", user="test"),
            "REINDEX CONCURRENTLY": self._reindex,
            REPACK: self._repack,
            "table swap": self._swap_table,
            "new synchronous standby": self._db.add_standby,
            KILL: self._kill_backend,
            FAILOVER: self._db.fail_over,
        }

    def _dump(self) -> None:
        with self._running_dump():
            pass

    @contextlib.contextmanager
    def _running_dump(self) -> Iterator[None]:
        """Keeps pg_dump's locks for the block, by not reading its output."""
        server = self._db.primary
        command = [str(server.programs / "pg_dump"), server.url("test")]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env={"LC_ALL": "C"}) as dump:
            assert dump.stdout is not None
            assert any(line.startswith(b"COPY ") for line in dump.stdout)
            yield
            dump.communicate(timeout=PATIENCE)
        assert dump.returncode == 0

    def _add_period(self, *statements: str) -> None:
        """Runs each statement in its own transaction, then sends the writers to the new period."""
        period = self._load.period + 1
        for statement in filter(None, statements):
            self._db.execute(statement.replace("$period", str(period)))
        self._load.period = period

    def _create_partition(self, then: str = "") -> None:
        create = "CREATE TABLE entry_$period PARTITION OF entry FOR VALUES IN ($period)"
        self._add_period(create, then)

    def _create_and_protect_partition(self) -> None:
        self._create_partition(then=self._protect_entry)

    def _attach_partition(self, then: str = "") -> None:
        self._add_period(
            "CREATE TABLE entry_$period (LIKE entry INCLUDING ALL)",
            "ALTER TABLE entry ATTACH PARTITION entry_$period FOR VALUES IN ($period)",
            then,
        )

    def _protect_again(self) -> None:
        self._db.execute(self._protect_entry)

    def _attach_beside_a_dump(self) -> None:
        with self._running_dump():
            self._attach_partition(then=self._protect_entry)

    def _detach(self, partition: str, option: str) -> None:
        self._db.execute(f"ALTER TABLE entry DETACH PARTITION {partition} {option}")
        self._db.execute(self._db.guard_call(f"unprotect('{partition}')"))

    def _detach_concurrently(self) -> None:
        """PostgreSQL 13 has no such option, so there this is a second plain detach."""
        self._detach("entry_2", "CONCURRENTLY" if self._db.version >= 14 else "")

    def _change_columns(self) -> None:
        for change in (
            "account ADD COLUMN visits int NOT NULL DEFAULT 0",
            "account ALTER COLUMN visits TYPE bigint",
            "account RENAME COLUMN note TO remark",
            "account DROP COLUMN remark",
            "entry ADD COLUMN remark text",
            "entry ALTER COLUMN remark SET DEFAULT ''",
        ):
            self._db.execute(f"ALTER TABLE {change}")

    def _backfill(self) -> None:
        self._db.execute(
            self._pause,
            "ALTER TABLE account ADD COLUMN region int",
            "UPDATE account SET region = id % 7",
        )

    def _reindex(self) -> None:
        self._db.execute("REINDEX DATABASE CONCURRENTLY postgres", user="test")

    def _repack(self) -> None:
        tables = "'account', 'epoch_guard.fence'" if self._db.is_guarded else "'account'"
        query = f"SELECT pg_relation_filenode(unnest(ARRAY[{tables}]::regclass[]))"
        files = set(self._db.primary.sql(query, "test"))
        self.repack.run()
        assert files.isdisjoint(self._db.primary.sql(query, "test")), "pg_repack skipped a table"

    def _swap_table(self) -> None:
        self._db.execute(
            "CREATE TABLE account_new (LIKE account INCLUDING ALL)",
            "GRANT SELECT, INSERT, UPDATE ON account_new TO app",
            self._db.protect("account_new", ACCOUNT_TEMPLATE),
        )
        self._db.execute(
            self._pause,
            "LOCK TABLE account",
            "INSERT INTO account_new SELECT * FROM account",
            "ALTER TABLE account RENAME TO account_old",
            "ALTER TABLE account_new RENAME TO account",
        )
        self._db.execute("DROP TABLE account_old")

    def _kill_backend(self) -> None:
        """Kills one backend, upon which PostgreSQL ends all others and runs a crash recovery."""
        log = self._db.primary.folder / "log"
        with self._db.connect() as victim:
            os.kill(victim.info.backend_pid, signal.SIGKILL)
        until(lambda: "ready to accept" in log.read_text().partition("reinitializing")[2])
