"""Creates and protects LangGraph's tables. OWNER_URL connects as the role that will own them."""

import os

import psycopg
from epochd.langgraph import FencedSaver

with FencedSaver.from_conn_string(os.environ["OWNER_URL"]) as saver:
    saver.setup()
    saver.protect()
with psycopg.connect(os.environ["OWNER_URL"]) as db:
    db.execute("""GRANT SELECT, INSERT, UPDATE, DELETE
        ON checkpoints, checkpoint_blobs, checkpoint_writes TO app""")
