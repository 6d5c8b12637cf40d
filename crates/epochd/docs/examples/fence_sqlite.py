"""Fenced writes on SQLite. Create `fence.TABLE` first."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager

from certificate import Claims
from fence import compare, fence_of, require_holder

INSERT = "INSERT INTO fence VALUES (:scope, '', 0, '') ON CONFLICT DO NOTHING"
SELECT = "SELECT incarnation, epoch, owner FROM fence WHERE scope = :scope"
UPDATE = """UPDATE fence SET incarnation = :incarnation, epoch = :epoch, owner = :owner
    WHERE scope = :scope"""


@contextmanager
def fenced(db: sqlite3.Connection, claims: Claims, barrier: bool = False) -> Iterator[None]:
    """Runs the block in one transaction with the fence. For a barrier, leave the block empty."""
    if not barrier:
        require_holder(claims)
    new = fence_of(claims)
    # Take the write lock now. By default, sqlite3 begins a transaction only at the first write.
    db.execute("BEGIN IMMEDIATE")
    try:
        db.execute(INSERT, new)
        stored = db.execute(SELECT, new)
        stored.row_factory = None  # plain tuples, whatever the connection's row factory is
        compare(new, *stored.fetchone())
        db.execute(UPDATE, new)
        yield
        db.execute("COMMIT")  # db.commit() does nothing on a connection with autocommit=True
    finally:
        if db.in_transaction:
            db.execute("ROLLBACK")
