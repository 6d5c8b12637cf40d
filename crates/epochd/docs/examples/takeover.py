"""Worker B takes over from worker A, whose late write is refused. Run: scripts/example python"""

import sqlite3
from collections.abc import Callable

import epochd
from epochd.testing import Cluster

db = sqlite3.connect(":memory:")
db.execute("CREATE TABLE report (id PRIMARY KEY, body)")
epochd.sqlite.install(db)
epochd.sqlite.protect(db, "report")
client = epochd.connect(barriers=[db])


def write_report(worker: str, research: Callable[[], str]) -> None:
    try:
        with client.grant("reports/note", wait=30) as g:
            print(f"{worker} holds {g.scope}")
            body = research()
            with g.transaction(db):
                db.execute("REPLACE INTO report VALUES ('note', ?)", (body,))
    except epochd.GrantLost as error:
        print(f"{worker} is refused: {error.reason}")


def stall() -> str:
    """A's research takes so long that its session expires, and B does the job."""
    cluster.expire("reports/note", unaware=True)
    write_report("B", lambda: "by B")
    return "by A"


with Cluster() as cluster:  # a private cluster, which the client now uses
    write_report("A", stall)
print("the report is", db.execute("SELECT body FROM report").fetchone()[0])
