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
    # Left alone, Python would begin the transaction at the first write.
    db.execute("BEGIN IMMEDIATE")
    with db:  # commits, or rolls back on an exception
        db.execute(INSERT, new)
        compare(new, *db.execute(SELECT, new).fetchone())
        db.execute(UPDATE, new)
        yield
