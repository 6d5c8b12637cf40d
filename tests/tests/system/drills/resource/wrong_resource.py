"""The recipes' reports, with one common mistake: `MISTAKE=no-fence uvicorn wrong_resource:app`.

Apart from that mistake, each resource is right. Nothing here widens a race.
"""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Any

import epochd
import jwt
import pymysql
from fastapi import Body, FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse
from pymysql.cursors import Cursor
from redis import Redis

MISTAKE = os.environ["MISTAKE"]
KEY = "VARCHAR(512)" if MISTAKE == "merged-scopes" else "VARBINARY(512)"
LUA = """
local new = cjson.decode(ARGV[1])
local old = cjson.decode(redis.call('HGET', KEYS[1], 'fence') or '{"incarnation":"","epoch":0}')
if new.incarnation < old.incarnation then return 0 end
if new.incarnation == old.incarnation and new.epoch < old.epoch then return 0 end
redis.call('HSET', KEYS[1], 'fence', cjson.encode(new), unpack(ARGV, 2))
return 1
"""

verifier = epochd.Verifier()
app = FastAPI()


@contextmanager
def connect() -> Iterator[Cursor]:
    options = os.environ["MYSQL_OPTION_FILE"]
    # Setting up TLS would take longer than the whole request.
    with pymysql.connect(read_default_file=options, autocommit=True, ssl_disabled=True) as db:
        yield db.cursor()


def stored_fence(db: Cursor, scope: str) -> str:
    db.execute("SELECT fence FROM fence WHERE scope = %s FOR UPDATE", [scope])
    return row[0] if (row := db.fetchone()) else ""


def begin_locked(db: Cursor, scope: str) -> str:
    db.execute("INSERT INTO fence VALUES (%s, '') ON DUPLICATE KEY UPDATE scope = scope", [scope])
    db.execute("BEGIN")
    return stored_fence(db, scope)


def unverified_claims(token: str) -> dict[str, Any]:
    return jwt.decode(token, options={"verify_signature": False})


# Each function below begins the transaction, and returns the scope and the fence to store.
Fence = tuple[str, str]


def right(db: Cursor, token: str, scope: str, barrier: bool) -> Fence:
    certificate = verifier.verify(token, scope)
    return scope, epochd.admit(certificate, begin_locked(db, scope), barrier=barrier)


def no_fence(db: Cursor, token: str, scope: str, barrier: bool) -> Fence:
    """Takes a valid certificate for proof that its holder is current."""
    certificate = verifier.verify(token, scope)
    db.execute("BEGIN")
    return scope, epochd.admit(certificate, None, barrier=barrier)


def no_signature_check(db: Cursor, token: str, scope: str, barrier: bool) -> Fence:
    claims = unverified_claims(token)
    if claims["fence"]["scope"] != scope or not (barrier or "sub" in claims):
        raise HTTPException(401, "CERTIFICATE_INVALID")
    fence = [claims["fence"]["incarnation"], claims["fence"]["epoch"]]
    if fence < json.loads(begin_locked(db, scope) or "[]"):
        raise HTTPException(412, "EPOCH_SUPERSEDED")
    return scope, json.dumps(fence)


def scope_from_certificate(db: Cursor, token: str, _scope: str, barrier: bool) -> Fence:
    return right(db, token, unverified_claims(token)["fence"]["scope"], barrier)


def no_lock_at_first_write(db: Cursor, token: str, scope: str, barrier: bool) -> Fence:
    """At this isolation level, which is Django's default, a missing row gets no gap lock."""
    certificate = verifier.verify(token, scope)
    db.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
    db.execute("BEGIN")
    return scope, epochd.admit(certificate, stored_fence(db, scope), barrier=barrier)


def equal_epochs_refused(db: Cursor, token: str, scope: str, barrier: bool) -> Fence:
    """Demands that each token is above the last one."""
    certificate = verifier.verify(token, scope)
    stored = begin_locked(db, scope)
    fence = epochd.admit(certificate, stored, barrier=barrier)
    if fence <= stored:
        raise HTTPException(412, "EPOCH_SUPERSEDED")
    return scope, fence


class MysqlReports:
    def __init__(self) -> None:
        self.begin = {
            "no-fence": no_fence,
            "no-signature-check": no_signature_check,
            "scope-from-certificate": scope_from_certificate,
            "no-lock-at-first-write": no_lock_at_first_write,
            "equal-epochs-refused": equal_epochs_refused,
            "merged-scopes": right,
        }[MISTAKE]
        with connect() as db:
            db.execute(f"CREATE TABLE IF NOT EXISTS fence (scope {KEY} PRIMARY KEY, fence TEXT)")
            db.execute(f"CREATE TABLE IF NOT EXISTS report (id {KEY} PRIMARY KEY, body TEXT)")

    def write(self, token: str, id: str, body: str | None) -> None:
        with connect() as db:
            scope, fence = self.begin(db, token, f"reports/{id}", body is None)
            upsert = "INSERT INTO {} VALUES (%s, %s) ON DUPLICATE KEY UPDATE {} = %s"
            db.execute(upsert.format("fence", "fence"), [scope, fence, fence])
            if body is not None:
                db.execute(upsert.format("report", "body"), [id, body, body])
            db.execute("COMMIT")

    def read(self, id: str) -> object:
        with connect() as db:
            db.execute("SELECT body FROM report WHERE id = %s", [id])
            return row[0] if (row := db.fetchone()) else None


class ValkeyReports:
    """Stores the fence as JSON, from Lua."""

    def __init__(self) -> None:
        self.db = Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)

    def write(self, token: str, id: str, body: str | None) -> None:
        certificate = verifier.verify(token, f"reports/{id}")
        if body is not None and certificate.holder is None:
            raise HTTPException(401, "CERTIFICATE_INVALID")
        fence = json.dumps({"incarnation": certificate.incarnation, "epoch": certificate.epoch})
        fields = [] if body is None else ["body", body]
        if not self.db.eval(LUA, 1, f"reports/{id}", fence, *fields):
            raise HTTPException(412, "EPOCH_SUPERSEDED")

    def read(self, id: str) -> object:
        return self.db.hget(f"reports/{id}", "body")


reports = ValkeyReports() if MISTAKE == "rounded-epoch" else MysqlReports()


@app.put("/reports/{id}")
def write(
    id: str,
    body: Annotated[str, Body(media_type="text/plain")],
    epoch_certificate: Annotated[str, Header()] = "",
) -> None:
    reports.write(epoch_certificate, id, body)


@app.post("/reports/{id}/.epoch/barrier")
def barrier(id: str, epoch_certificate: Annotated[str, Header()] = "") -> None:
    reports.write(epoch_certificate, id, None)


@app.get("/reports/{id}")
def read(id: str) -> JSONResponse:
    body = reports.read(id)
    return JSONResponse(body, 404 if body is None else 200)


@app.exception_handler(epochd.Refused)
def refuse(_: Request, refused: epochd.Refused) -> JSONResponse:
    return JSONResponse(refused.http.problem, refused.http.status, refused.http.headers)


@app.exception_handler(jwt.InvalidTokenError)
def refuse_malformed(_request: Request, _error: jwt.InvalidTokenError) -> JSONResponse:
    return JSONResponse({"reason": "CERTIFICATE_INVALID"}, 401)
