"""Three steps under one grant. Each may run in another process."""

import epochd
import psycopg

client = epochd.connect()


def begin(id: str) -> str:
    with client.grant(f"reports/{id}", ttl="10m", wait="1h") as g:
        return g.detach()  # the scope stays held


def write(db: psycopg.Connection, handle: str, step: int, id: str, body: str) -> None:
    with client.resume(handle, step=step, barriers=[db]) as g:
        sql = "UPDATE report SET body = %s WHERE id = %s"
        g.execute(db, sql, [body, id], intent=g.task_intent())


def finish(handle: str) -> None:
    client.release(handle)
