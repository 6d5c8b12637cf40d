"""A resource with its own fence in SQLite, which refuses the late write of a replaced worker.

It needs a running cluster, EPOCH_PIN, and EPOCHCTL_ENDPOINTS unless the cluster is `epochd dev`.
"""

import sqlite3

import epochd

TABLE = "CREATE TABLE IF NOT EXISTS report (id TEXT PRIMARY KEY, fence TEXT NOT NULL, body TEXT)"

verifier = epochd.Verifier()  # reads EPOCH_PIN and EPOCHCTL_ENDPOINTS


def read(db: sqlite3.Connection, token: str, id: str) -> str:
    """Raises the fence, so that the previous holder cannot change what this returns."""
    certificate = verifier.verify(token, f"reports/{id}")  # raises epochd.Refused
    with db:
        db.execute("BEGIN IMMEDIATE")  # locks the fence before it is read
        row = db.execute("SELECT fence, body FROM report WHERE id = ?", [id]).fetchone()
        fence = epochd.admit(certificate, row[0] if row else None, barrier=True)
        body: str = row[1] if row else ""
        db.execute("REPLACE INTO report VALUES (?, ?, ?)", [id, fence, body])
    return body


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
    with epochd.connect(holder="worker-a") as client, client.grant("reports/weekly") as a:
        late_token = a.certificate
        write(db, a.certificate, "weekly", "by worker-a")
    with epochd.connect(holder="worker-b") as client, client.grant("reports/weekly") as b:
        body = read(db, b.certificate, "weekly")
        try:
            write(db, late_token, "weekly", "late")
        except epochd.Refused as refused:
            print("worker-a's late write is refused:", refused.http.status, refused.reason)
        write(db, b.certificate, "weekly", f"{body} and worker-b")
    print("the report is", db.execute("SELECT body FROM report").fetchone()[0])


if __name__ == "__main__":
    main()
