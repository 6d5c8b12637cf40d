"""A Celery task with one effect, however often it is delivered: celery -A celery_worker worker.

Celery does not count deliveries, so a new delivery cannot replace a stuck one. A stall limit ends
the stuck delivery's grant instead.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

import epochd
import psycopg
from celery import Celery, Task
from psycopg import OperationalError

#: The stall limit must be longer than any single step of the work.
STALL_LIMIT = os.environ.get("STALL_LIMIT", "5m")

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
client = epochd.connect()


def research(id: str) -> Iterator[str]:
    yield f"all about {id}"  # the slow work goes here


@app.task(
    bind=True,
    acks_late=True,
    reject_on_worker_lost=True,
    # All deliveries share one result, so a delivery without the scope retries, and must not fail.
    # The last two errors are outages of the cluster and of the database.
    autoretry_for=(epochd.ScopeHeld, epochd.GrantLost, epochd.Unavailable, OperationalError),
    default_retry_delay=10,  # below the broker's visibility time-out, or retries multiply
    max_retries=None,
)
def write_report(self: Task[[str], None], id: str) -> None:
    db = psycopg.connect(os.environ["DATABASE_URL"])
    with db, client.grant(f"reports/{id}", stall_limit=STALL_LIMIT, barriers=[db]) as g:
        body = ""
        for part in research(id):
            body += part
            g.progress()
        with g.transaction(db, intent=f"celery:{self.request.id}") as admission:
            if not admission.replayed:
                db.execute("INSERT INTO report VALUES (%s, %s)", (id, body))
