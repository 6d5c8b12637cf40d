"""A `multiprocessing` child commits after its grant's block has ended, and exits at once."""

import multiprocessing
import os
import sys

import psycopg2

import epochd
from epochd import _session

client = epochd.connect(ttl="1h", barriers=[])
# Delay the poll for the transaction's end, so that only the exit hook can release the scope.
_session._POLL_MS_FIRST = 3_600_000


def job() -> None:
    db = psycopg2.connect(os.environ["DATABASE_URL"])
    with client.grant(sys.argv[1]) as g:
        g.admit(db)
    db.commit()


child = multiprocessing.get_context("fork").Process(target=job)
child.start()
child.join()
sys.exit(child.exitcode)
