"""Races two writers through the transactions of "Fence a write", between any two statements.

usage: fence_race.py SQLITE_FILE POSTGRES_CONNINFO

One writer is paused before its n-th statement while the other writer runs from start to end. If the
other writer meets a lock, it gives up and runs again afterwards. So no thread is needed, and every
run tries the same interleavings.
"""

import itertools
import runpy
import sqlite3
import sys
from contextlib import suppress
from pathlib import Path

import epochd
import psycopg
from epochd.testing import Cluster

EXAMPLE = Path(__file__).parents[2] / "crates/epochd/docs/examples/late_write.py"
LOCKED = (sqlite3.OperationalError, psycopg.errors.LockNotAvailable)
IDS = (f"race-{number}" for number in itertools.count())

TABLE = "CREATE TABLE fence (scope TEXT PRIMARY KEY, fence TEXT NOT NULL)"
INSERT = "INSERT INTO fence VALUES (%(scope)s, '') ON CONFLICT DO NOTHING"
SELECT = "SELECT fence FROM fence WHERE scope = %(scope)s FOR UPDATE"
UPDATE = "UPDATE fence SET fence = %(fence)s WHERE scope = %(scope)s"
STORE = "INSERT INTO report VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET body = excluded.body"


class Interrupted:
    """A connection that calls `other` once, before its n-th statement."""

    def __init__(self, db, n, other):
        self.db, self.left, self.other = db, n, other

    def execute(self, *arguments):
        self.left -= 1
        if self.left == -1:
            self.other()
        return self.db.execute(*arguments)

    def __getattr__(self, name):
        return getattr(self.db, name)

    def __enter__(self):
        return self.db.__enter__()

    def __exit__(self, *error):
        return self.db.__exit__(*error)


class Omitting(Interrupted):
    """A connection with a planted bug: it skips the statement that makes the lock hold."""

    def __init__(self, db, omitted):
        self.db, self.omitted = db, omitted

    def execute(self, statement, *arguments):
        return None if statement == self.omitted else self.db.execute(statement, *arguments)


def postgres_writer(verifier):
    def write(db, token, id, body):
        row = {"scope": f"reports/{id}"}
        certificate = verifier.verify(token, row["scope"])
        with db.transaction():
            db.execute(INSERT, row)
            stored = db.execute(SELECT, row).fetchone()
            row["fence"] = epochd.admit(certificate, stored and stored[0])
            if not stored:
                # Only the planted bug gets here. It creates the row after the comparison.
                db.execute("INSERT INTO fence SELECT %(scope)s, '' ON CONFLICT DO NOTHING", row)
            db.execute(UPDATE, row)
            db.execute(STORE, [id, body])

    return write


def race(client, write, first, second, n, order, has_row):
    """Runs one race. Returns the stored body, or None if there is no n-th statement."""
    id = next(IDS)
    tokens = {}
    for name in ("oldest", "old", "new"):
        with client.grant(f"reports/{id}") as grant:
            tokens[name] = grant.certificate

    def write_as(db, name):
        with suppress(epochd.Refused):
            write(db, tokens[name], id, name)

    if has_row:
        write_as(first, "oldest")
    was_locked_out = []

    def other():
        try:
            write_as(second, order[1])
        except LOCKED:
            was_locked_out.append(True)

    held = Interrupted(first, n, other)
    write_as(held, order[0])
    if held.left >= 0:
        return None
    if was_locked_out:
        write_as(second, order[1])
    return first.execute(f"SELECT body FROM report WHERE id = '{id}'").fetchone()[0]


def outcomes(client, write, connections):
    cases = itertools.product(range(5), [("old", "new"), ("new", "old")], [False, True])
    return {race(client, write, *connections, *case) for case in cases} - {None}


def check(client, write, connections, locking_statement):
    assert outcomes(client, write, connections) == {"new"}
    planted = [Omitting(db, locking_statement) for db in connections]
    assert "old" in outcomes(client, write, planted), "the planted bug was not caught"


def main():
    file, conninfo = sys.argv[1:]
    with Cluster(), epochd.connect() as client:
        example = runpy.run_path(str(EXAMPLE))
        files = [sqlite3.connect(file, timeout=0) for _ in range(2)]
        for db in files:
            db.execute("PRAGMA synchronous = OFF")
        files[0].execute(example["TABLE"])
        check(client, example["write"], files, "BEGIN IMMEDIATE")

        options = {"autocommit": True, "options": "-c lock_timeout=50"}
        servers = [psycopg.connect(conninfo, **options) for _ in range(2)]
        servers[0].execute(TABLE)
        servers[0].execute("CREATE TABLE report (id TEXT PRIMARY KEY, body TEXT)")
        check(client, postgres_writer(example["verifier"]), servers, INSERT)


if __name__ == "__main__":
    main()
