"""Works through one partition of a queue under one grant, with an intent for each job."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

import epochd
import psycopg

SCHEMA = """
CREATE TABLE payment (shard int NOT NULL, account text NOT NULL, cents bigint NOT NULL);
SELECT epoch_guard.protect('payment', 'payments/{shard}');
"""


class Job(NamedTuple):
    id: str
    account: str
    cents: int
    acknowledge: Callable[[], None]


def consume(client: epochd.Client, db: psycopg.Connection, shard: int, jobs: Iterable[Job]) -> None:
    with client.grant(f"payments/{shard}", wait="1m", barriers=[db]) as g:
        for job in jobs:
            row = (shard, job.account, job.cents)
            g.execute(db, "INSERT INTO payment VALUES (%s, %s, %s)", row, intent=job.id)
            job.acknowledge()
