"""Writes to a SQLite file, taking turns with the Rust guard."""

import sqlite3
import sys

import epochd

file, turn = sys.argv[1:]
connection = sqlite3.connect(file)
connection.execute("CREATE TABLE IF NOT EXISTS report (body text)")
epochd.sqlite.install(connection)
epochd.sqlite.protect(connection, "report")

with epochd.connect(barriers=[connection]) as client, client.grant("reports/shared") as g:
    if turn == "first":
        with g.transaction(connection, intent="python", payload="text"):
            connection.execute("INSERT INTO report VALUES ('python')")
            g.finish(connection, "python", "by python")
    else:
        with g.transaction(connection, intent="rust", payload="text") as admission:
            assert admission == epochd.Admission(True, 2, b"by rust"), admission
        assert connection.execute("SELECT * FROM report").fetchall() == [("python",), ("rust",)]
