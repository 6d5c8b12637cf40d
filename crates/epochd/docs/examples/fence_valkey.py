"""Fenced reports in Valkey or Redis, behind FastAPI: `uvicorn fence_valkey:app`.

It needs EPOCH_PIN, EPOCHCTL_ENDPOINTS and REDIS_URL. Each scope is one hash, which holds the fence
beside the data. Never delete such a hash, or let it expire.
"""

import os
from typing import Annotated

import epochd
from fastapi import Depends, FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse, PlainTextResponse
from redis import Redis

# With other settings, a crash or an eviction could lose a fence.
SETTINGS = {
    "appendonly": "yes",
    "appendfsync": "always",
    "no-appendfsync-on-rewrite": "no",
    "maxmemory-policy": "noeviction",
}
# The script only compares texts. Lua's cjson would round an epoch to 14 digits.
SET_IF_UNCHANGED = """
if (redis.call('HGET', KEYS[1], 'fence') or '') ~= ARGV[1] then return 0 end
redis.call('HSET', KEYS[1], 'fence', unpack(ARGV, 2))
return 1
"""

verifier = epochd.Verifier()
app = FastAPI()
# A client from `from_url` does not repeat a command whose reply was lost. A repeated script could
# find a successor's fence, and a write that took effect would be reported as refused.
db = Redis.from_url(os.environ["REDIS_URL"])
set_if_unchanged = db.register_script(SET_IF_UNCHANGED)

for name, value in SETTINGS.items():
    if db.config_get(name) != {name: value}:
        raise SystemExit(f"the server could lose a fence: set {name} to {value}")


def fenced_set(token: str, scope: str, *fields: bytes, barrier: bool = False) -> None:
    """Stores the fence and `fields` (name, value, ...) in one step, or raises `Refused`."""
    certificate = verifier.verify(token, scope)
    # The loop repeats only if another request has raised the fence since the read.
    while True:
        stored = db.hget(scope, "fence") or ""
        fence = epochd.admit(certificate, stored, barrier=barrier)
        if set_if_unchanged([scope], [stored, fence, *fields]):
            return


async def raw_body(request: Request) -> bytes:
    return await request.body()


@app.put("/reports/{id}", status_code=204)
def write(
    id: str,
    body: Annotated[bytes, Depends(raw_body)],
    epoch_certificate: Annotated[str, Header()] = "",
) -> None:
    fenced_set(epoch_certificate, f"reports/{id}", b"body", body)


@app.post("/reports/{id}/.epoch/barrier")
def barrier(id: str, epoch_certificate: Annotated[str, Header()] = "") -> dict[str, str]:
    fenced_set(epoch_certificate, f"reports/{id}", barrier=True)
    return {"scope": f"reports/{id}"}


@app.get("/reports/{id}")
def read(id: str, epoch_certificate: Annotated[str, Header()] = "") -> PlainTextResponse:
    # A worker's read raises the fence, so that the previous holder cannot change what it returns.
    if epoch_certificate:
        barrier(id, epoch_certificate)
    if (body := db.hget(f"reports/{id}", "body")) is None:
        raise HTTPException(404)
    return PlainTextResponse(body)


@app.exception_handler(epochd.Refused)
def refuse(_: Request, refused: epochd.Refused) -> JSONResponse:
    return JSONResponse(refused.http.problem, refused.http.status, refused.http.headers)
