"""Fenced reports in MySQL or MariaDB, behind FastAPI: `uvicorn fence_mysql:app`.

It needs EPOCH_PIN, EPOCHCTL_ENDPOINTS, and MYSQL_OPTION_FILE: a file like ~/.my.cnf, whose [client]
section has the host, port, user, password and database.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import epochd
import pymysql
from fastapi import Depends, FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse, PlainTextResponse
from pymysql.cursors import Cursor

# PyMySQL would ignore a missing file, and connect to localhost.
OPTION_FILE = Path(os.environ["MYSQL_OPTION_FILE"]).expanduser().resolve(strict=True)
# Keys are VARBINARY. As VARCHAR, `Resume` and `résumé` would be one key under the default
# collation, and even utf8mb4_bin ignores trailing spaces.
TABLES = (
    "fence (scope VARBINARY(512) PRIMARY KEY, fence VARBINARY(86) NOT NULL)",
    "report (id VARBINARY(512) PRIMARY KEY, body LONGBLOB NOT NULL)",
)
IS_DURABLE = "SELECT @@innodb_flush_log_at_trx_commit = 1 AND (@@sync_binlog = 1 OR NOT @@log_bin)"

verifier = epochd.Verifier()
app = FastAPI()


@contextmanager
def connect() -> Iterator[Cursor]:
    """Closing the connection rolls back. If you use a pool here, it must roll back too."""
    with pymysql.connect(
        read_default_file=str(OPTION_FILE),
        autocommit=True,
        # If this process stalls while it locks a fence, MySQL frees the fence after 10 s.
        init_command="SET wait_timeout = 10",
    ) as connection:
        yield connection.cursor()


with connect() as setup:
    setup.execute(IS_DURABLE)
    if setup.fetchone() != (1,):
        raise SystemExit(
            "a crash could lose a fence: set innodb_flush_log_at_trx_commit and sync_binlog to 1"
        )
    for table in TABLES:
        setup.execute(f"CREATE TABLE IF NOT EXISTS {table} ENGINE InnoDB")


@contextmanager
def fenced(token: str, scope: str, barrier: bool = False) -> Iterator[Cursor]:
    """Runs the block in one transaction with the scope's fence, or raises `Refused`."""
    certificate = verifier.verify(token, scope)
    with connect() as db:
        # FOR UPDATE needs a row to lock. Commit that row first: if a transaction inserted it and
        # rolled back, the writers that wait for it would deadlock.
        db.execute("INSERT INTO fence VALUES (%s, '') ON DUPLICATE KEY UPDATE fence=fence", [scope])
        db.execute("BEGIN")
        db.execute("SELECT fence FROM fence WHERE scope = %s FOR UPDATE", [scope])
        [(stored,)] = db.fetchall()
        fence = epochd.admit(certificate, stored, barrier=barrier)
        db.execute("UPDATE fence SET fence = %s WHERE scope = %s", [fence, scope])
        yield db
        db.execute("COMMIT")


async def raw_body(request: Request) -> bytes:
    return await request.body()


@app.put("/reports/{id}", status_code=204)
def write(
    id: str,
    body: Annotated[bytes, Depends(raw_body)],
    epoch_certificate: Annotated[str, Header()] = "",
) -> None:
    with fenced(epoch_certificate, f"reports/{id}") as db:
        upsert = "INSERT INTO report VALUES (%s, %s) ON DUPLICATE KEY UPDATE body = %s"
        db.execute(upsert, [id, body, body])


@app.post("/reports/{id}/.epoch/barrier")
def barrier(id: str, epoch_certificate: Annotated[str, Header()] = "") -> dict[str, str]:
    with fenced(epoch_certificate, f"reports/{id}", barrier=True):
        return {"scope": f"reports/{id}"}


@app.get("/reports/{id}")
def read(id: str, epoch_certificate: Annotated[str, Header()] = "") -> PlainTextResponse:
    # A worker's read raises the fence, so that the previous holder cannot change what it returns.
    if epoch_certificate:
        barrier(id, epoch_certificate)
    with connect() as db:
        db.execute("SELECT body FROM report WHERE id = %s", [id])
        if row := db.fetchone():
            return PlainTextResponse(row[0])
    raise HTTPException(404)


@app.exception_handler(epochd.Refused)
def refuse(_: Request, refused: epochd.Refused) -> JSONResponse:
    return JSONResponse(refused.http.problem, refused.http.status, refused.http.headers)
