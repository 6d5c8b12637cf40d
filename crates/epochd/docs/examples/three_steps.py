"""Three steps under one grant. Each may run in another process."""

import os

import epochd
from psycopg_pool import ConnectionPool

pool = ConnectionPool(os.environ["DATABASE_URL"], open=True)
client = epochd.connect(barriers=[pool])


def begin(id: str) -> str:
    with client.grant(f"reports/{id}", ttl="10m", wait="1h") as g:
        return g.detach()  # the scope stays held


def write(handle: str, step: int, id: str, body: str) -> None:
    with client.resume(handle, step=step) as g, pool.connection() as db:
        sql = "UPDATE report SET body = %s WHERE id = %s"
        g.execute(db, sql, [body, id], intent=g.task_intent())


def finish(handle: str) -> None:
    client.release(handle)
