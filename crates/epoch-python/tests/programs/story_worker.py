"""Runs the manual's example worker. Its slow work lasts until a line arrives on stdin."""

import os
import sys

import psycopg
from report_worker import write_or_save

import epochd

holder, report_id, ttl, folder = sys.argv[1:]


def research() -> str:
    print(epochd.current_grant().epoch)
    input()
    return f"by {holder}"


os.chdir(folder)
db = psycopg.connect(os.environ["DATABASE_URL"])
with db, epochd.connect(holder=holder, ttl=ttl) as client:
    try:
        write_or_save(client, db, report_id, research)
        print("written")
    except epochd.GrantLost as error:
        print(type(error).__name__, error)
