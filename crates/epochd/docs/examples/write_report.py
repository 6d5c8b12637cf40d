"""Writes a report under a grant. PostgreSQL refuses the write if another worker has taken over."""

import os

import epochd
import psycopg

db = psycopg.connect(os.environ["DATABASE_URL"])
with db, epochd.connect(barriers=[db]) as client, client.grant("reports/note", wait=30) as g:
    body = f"written at epoch {g.epoch}"  # the slow work goes here, with its reads
    with g.transaction(db):
        # A replaced worker gets GrantLost before it reaches this line.
        upsert = "INSERT INTO report VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET body = %s"
        db.execute(upsert, ("note", body, body))
print(body)
