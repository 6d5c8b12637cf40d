"""Races two writers through the manual's fence examples, at every point between two statements.

usage: fence_race.py sqlite FILE | postgres CONNINFO

The examples must be on PYTHONPATH. One writer is paused before its n-th statement while the other
writer runs from start to end. If the other writer meets a lock, it gives up and runs again
afterwards. So no thread is needed, and every run tries the same interleavings.
"""

import itertools
import sqlite3
import sys
from contextlib import contextmanager, suppress

import fence_postgres
import fence_sqlite
import psycopg
from fence import TABLE, Refused, compare, fence_of

LOCKED = (sqlite3.OperationalError, psycopg.errors.LockNotAvailable)
KIND, PLACE = sys.argv[1:]
EXAMPLE = {"sqlite": fence_sqlite, "postgres": fence_postgres}[KIND]
SCOPES = (f"scope-{number}" for number in itertools.count())


def connect():
    if KIND == "sqlite":
        return sqlite3.connect(PLACE, timeout=0)
    return psycopg.connect(PLACE, autocommit=True, options="-c lock_timeout=50")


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


@contextmanager
def planted(db, claims):
    """A deliberately wrong fence that must lose the race: it reads the row, and then writes it."""
    new = fence_of(claims)
    with db if KIND == "sqlite" else db.transaction():
        row = db.execute(EXAMPLE.SELECT, new).fetchone()
        if row:
            compare(new, *row)
        db.execute(EXAMPLE.INSERT, new)
        db.execute(EXAMPLE.UPDATE, new)
        yield


def claims(scope, epoch, incarnation="b", grant="g"):
    fence = {"scope": scope, "incarnation": incarnation, "epoch": epoch, "grant": grant}
    return {"sub": "worker", "fence": fence}


def write(fenced, db, scope, epoch):
    with suppress(Refused), fenced(db, claims(scope, epoch)):
        db.execute(f"INSERT INTO written SELECT count(*), '{scope}', {epoch} FROM written")


def race(fenced, first, second, n, epochs, has_row):
    """Runs one race. Returns the epochs in write order, or None if there is no n-th statement."""
    scope = next(SCOPES)
    if has_row:
        write(fenced, first, scope, 40)
    was_locked_out = []

    def other():
        try:
            write(fenced, second, scope, epochs[1])
        except LOCKED:
            was_locked_out.append(True)

    held = Interrupted(first, n, other)
    write(fenced, held, scope, epochs[0])
    if held.left >= 0:
        return None
    if was_locked_out:
        write(fenced, second, scope, epochs[1])
    rows = first.execute(f"SELECT epoch FROM written WHERE scope = '{scope}' ORDER BY number")
    return [epoch for (epoch,) in rows.fetchall()]


def lost_races(fenced, first, second):
    lost, raced = [], 0
    for case in itertools.product(range(7), [(41, 42), (42, 41)], [False, True]):
        written = race(fenced, first, second, *case)
        if written is not None:
            raced += 1
            if written != sorted(written) or 42 not in written:
                lost.append((case, written))
    assert raced >= 16, raced
    return lost


def refusal(db, claims, **options):
    try:
        with EXAMPLE.fenced(db, claims, **options):
            return None
    except Refused as refused:
        return str(refused)


def check_rule(db):
    assert refusal(db, claims("rule", 42)) is None
    assert refusal(db, claims("rule", 42)) is None
    assert refusal(db, claims("rule", 42, grant="other")) == "EPOCH_FORKED"
    assert refusal(db, claims("rule", 43, incarnation="a")) == "INCARNATION_VOID"
    assert refusal(db, claims("rule", 1, incarnation="c")) is None
    revoked = {"fence": claims("rule", 2, incarnation="c")["fence"]}
    assert refusal(db, revoked) == "CERTIFICATE_INVALID"
    assert refusal(db, revoked, barrier=True) is None
    assert refusal(db, claims("rule", 1, incarnation="c")) == "EPOCH_SUPERSEDED"


def sqlite_dict_row(cursor, row):
    return dict(sqlite3.Row(cursor, row))


def main():
    first, second = connect(), connect()
    first.execute(TABLE)
    first.execute("CREATE TABLE written (number INTEGER, scope TEXT, epoch BIGINT)")
    with_dicts = connect()
    with_dicts.row_factory = psycopg.rows.dict_row if KIND == "postgres" else sqlite_dict_row
    check_rule(with_dicts)
    assert lost_races(EXAMPLE.fenced, first, second) == []
    assert lost_races(planted, first, second), "the planted bug was not caught"


if __name__ == "__main__":
    main()
