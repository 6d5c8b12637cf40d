"""Fenced writes on PostgreSQL, with psycopg 3. Create `fence.TABLE` first."""

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from certificate import Claims
from fence import compare, fence_of, require_holder
from psycopg.rows import tuple_row

INSERT = "INSERT INTO fence VALUES (%(scope)s, '', 0, '') ON CONFLICT DO NOTHING"
SELECT = "SELECT incarnation, epoch, owner FROM fence WHERE scope = %(scope)s FOR UPDATE"
UPDATE = """UPDATE fence SET incarnation = %(incarnation)s, epoch = %(epoch)s, owner = %(owner)s
    WHERE scope = %(scope)s"""


@contextmanager
def fenced(db: psycopg.Connection, claims: Claims, barrier: bool = False) -> Iterator[None]:
    """Runs the block in one transaction with the fence. For a barrier, leave the block empty.

    Connect with autocommit=True. If a transaction is already open, the block is only a savepoint,
    and the fence stays locked until the caller commits.
    """
    if not barrier:
        require_holder(claims)
    new = fence_of(claims)
    with db.transaction():
        # Insert the row first, because FOR UPDATE locks nothing while the scope has no row.
        db.execute(INSERT, new)
        stored = db.execute(SELECT, new)
        stored.row_factory = tuple_row  # plain tuples, whatever the connection's row factory is
        compare(new, *stored.fetchall()[0])
        db.execute(UPDATE, new)
        yield
