"""Holds a scope and writes, through lost connections and lost grants, until it is killed.

On each new connection, it first imitates a replaced worker, and tries a write with the certificate
of the grant that it lost last. Its first row on that connection records the time since connecting.
"""

import contextlib
import sys
import time

import psycopg

import epochd

url, report_id = sys.argv[1:]
SCOPE = f"reports/{report_id}"
INSERT = "INSERT INTO entry (id, epoch, body, seconds) VALUES (%s, %s, %s, %s)"


def write(g: epochd.Grant, replaced: "epochd.Grant | None") -> None:
    with psycopg.connect(url, autocommit=True) as db:
        reached = time.monotonic()
        if replaced is not None and server_of[replaced] != server(db):
            try:
                with db.transaction():
                    db.execute("SELECT epoch_guard.admit(%s, %s)", (replaced.certificate, SCOPE))
                    db.execute(INSERT, (report_id, replaced.epoch, "late", None))
            except psycopg.Error as refusal:
                if refusal.sqlstate not in ("ZE001", "ZE008"):
                    raise
        server_of[g] = server(db)
        seconds = None
        while True:
            with g.transaction(db):
                seconds = time.monotonic() - reached if seconds is None else 0
                db.execute(INSERT, (report_id, g.epoch, "held", seconds))
            g.lost.wait(0.05)


def server(db: "psycopg.Connection[tuple[str]]") -> object:
    return db.execute("SHOW cluster_name").fetchone()


server_of: "dict[epochd.Grant, object]" = {}
previous = None
with epochd.connect(ttl=60) as client:
    while True:
        # The last release runs this program too, and its `connect` takes no barriers.
        granted = client.grant(SCOPE, wait=60, barriers=[])
        with contextlib.suppress(epochd.GrantLost), granted as grant:
            while True:
                try:
                    write(grant, previous)
                except psycopg.OperationalError:
                    grant.lost.wait(0.05)
        previous = grant
