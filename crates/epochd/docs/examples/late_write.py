"""Two workers and one SQLite file: the late write of the replaced worker is refused.

Needs a running `epochd dev`. Set EPOCHD_URL if it is not at http://127.0.0.1:7600.
"""

import json
import os
import sqlite3
import sys
import urllib.error
import urllib.request
from typing import Any

import jwt
from certificate import verify
from fence import TABLE, Refused
from fence_sqlite import fenced

URL = os.environ.get("EPOCHD_URL", "http://127.0.0.1:7600")
SCOPE = "reports/weekly"


def call(method: str, path: str, **body: object) -> Any:
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(URL + path, data, method=method)
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as refusal:
        sys.exit(f"{method} was refused: {refusal.read().decode()}")
    except OSError as error:
        sys.exit(f"cannot reach {URL} ({error}): start `epochd dev` first")


def acquire(holder: str, ttl: str) -> Any:
    """The worker's side: open a session, then acquire the scope in it."""
    session = call("POST", "/v1/sessions", holder=holder, ttl=ttl)["session_id"]
    grant = call("POST", "/v1/acquire", scope=SCOPE, session_id=session, request_id=1, wait="20s")
    print(f"{holder} holds {SCOPE} at epoch {grant['epoch']}")
    return grant


def main() -> None:
    cluster_id = call("GET", "/v1/cluster")["cluster_id"]
    keys = jwt.PyJWKClient(f"{URL}/.well-known/jwks.json")
    db = sqlite3.connect("reports.db")
    db.execute(TABLE)
    db.execute("CREATE TABLE IF NOT EXISTS report (scope TEXT PRIMARY KEY, text TEXT)")

    def write(certificate: str, text: str) -> None:
        """The resource's side: verify, then compare and write in one transaction."""
        claims = verify(certificate, keys, cluster_id, SCOPE)
        with fenced(db, claims):
            db.execute("INSERT OR REPLACE INTO report VALUES (?, ?)", (SCOPE, text))

    old = acquire("worker-a", ttl="2s")
    write(old["certificate"], "draft by worker-a")
    print("worker-a stalls, and its session expires")
    new = acquire("worker-b", ttl="1m")
    write(new["certificate"], "final by worker-b")
    try:
        write(old["certificate"], "late write by worker-a")
    except Refused as reason:
        print(f"worker-a's late write is refused: {reason}")
    print("the report is:", db.execute("SELECT text FROM report").fetchone()[0])
    call("DELETE", f"/v1/sessions/{new['session_id']}")


if __name__ == "__main__":
    main()
