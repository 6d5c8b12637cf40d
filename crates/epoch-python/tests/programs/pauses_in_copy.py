"""Blocks on stdin in the middle of a COPY, while its transaction has the fence locked."""

import sys

import psycopg

import epochd

url, scope = sys.argv[1:]
try:
    with (
        epochd.connect(ttl="1h", barriers=[]) as client,
        client.grant(scope) as g,
        psycopg.connect(url) as db,
        g.transaction(db),
        db.cursor().copy("COPY entry (id) FROM STDIN") as copy,
    ):
        copy.write_row([scope.removeprefix("reports/")])
        print("copying")
        input()
except epochd.GrantLost:
    print("lost")
