"""Three steps under one grant. Each may run in another process."""

import epochd
import psycopg

client = epochd.connect()


def begin(db: psycopg.Connection, id: str) -> str:
    with client.grant(f"reports/{id}", ttl="10m", wait="1h", barriers=[db]) as g:
        return g.detach()  # the scope stays held


def write(db: psycopg.Connection, handle: str, id: str, body: str) -> None:
    with client.resume(handle) as g, g.transaction(db):
        db.execute("UPDATE report SET body = %s WHERE id = %s", [body, id])


def finish(handle: str) -> None:
    client.release(handle)
