"""A resource with its own fence in SQLite, which refuses the late write of a replaced worker.

It needs a running cluster, EPOCH_PIN, and EPOCHCTL_ENDPOINTS unless the cluster is `epochd dev`.
"""

import sqlite3

import epochd

TABLE = "CREATE TABLE IF NOT EXISTS report (id TEXT PRIMARY KEY, fence TEXT NOT NULL, body TEXT)"

verifier = epochd.Verifier()  # reads EPOCH_PIN and EPOCHCTL_ENDPOINTS


def write(db: sqlite3.Connection, token: str, id: str, body: str) -> None:
    certificate = verifier.verify(token, f"reports/{id}")  # raises epochd.Refused
    with db:
        db.execute("BEGIN IMMEDIATE")  # locks the fence before it is read
        row = db.execute("SELECT fence FROM report WHERE id = ?", [id]).fetchone()
        fence = epochd.admit(certificate, row[0] if row else None)  # raises epochd.Refused
        db.execute("REPLACE INTO report VALUES (?, ?, ?)", [id, fence, body])


def main() -> None:
    db = sqlite3.connect("reports.db")
    db.execute(TABLE)
    tokens = {}
    for worker in ("worker-a", "worker-b"):
        with epochd.connect(holder=worker) as client, client.grant("reports/weekly") as g:
            print(f"{worker} writes at epoch {g.epoch}")
            tokens[worker] = g.certificate
            write(db, g.certificate, "weekly", f"by {worker}")
    try:
        write(db, tokens["worker-a"], "weekly", "late")
    except epochd.Refused as refused:
        print("worker-a's late write is refused:", refused.http.status, refused.reason)
    print("the report is", db.execute("SELECT body FROM report").fetchone()[0])


if __name__ == "__main__":
    main()
