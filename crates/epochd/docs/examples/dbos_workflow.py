"""A DBOS workflow that holds its scope across steps: python dbos_workflow.py WORKFLOW_ID REPORT_ID.

It needs DATABASE_URL and DBOS_SYSTEM_DATABASE_URL. After a crash, run the same command again.
"""

import os
import sys

import epochd
from dbos import DBOS, SetWorkflowID
from psycopg_pool import ConnectionPool

#: The TTL must be longer than any pause between two steps, and than a restart after a crash.
TTL = os.environ.get("TTL", "5m")

pool = ConnectionPool(os.environ["DATABASE_URL"], open=True)
client = epochd.connect(barriers=[pool])
step = DBOS.step(
    retries_allowed=True,
    max_attempts=20,
    max_interval_seconds=60,  # nothing renews the grant during a back-off, so stay below the TTL
    # A lost grant never comes back, and no retry mends a wrong call.
    should_retry=lambda error: not isinstance(error, (epochd.GrantLost, epochd.UsageError)),
)


@step
def acquire(id: str) -> str:
    with client.grant(f"reports/{id}", ttl=TTL, wait="1h") as g:
        return g.detach()


@step
def draft(handle: str, id: str) -> str:
    with client.resume(handle, step=DBOS.step_id), pool.connection() as db:
        earlier = db.execute("SELECT FROM report WHERE id = %s", [id]).rowcount
        return f"edition {earlier + 1}"  # the slow work goes here


@step
def save(handle: str, id: str, body: str) -> None:
    with client.resume(handle, step=DBOS.step_id) as g, pool.connection() as db:
        g.execute(db, "INSERT INTO report VALUES (%s, %s)", (id, body), intent=g.task_intent())


@step
def release(handle: str) -> None:
    client.release(handle)


@DBOS.workflow()
def write_report(id: str) -> None:
    handle = acquire(id)
    try:
        save(handle, id, draft(handle, id))
    except Exception:  # not `finally`: DBOS also unwinds a workflow that goes on elsewhere
        release(handle)
        raise
    release(handle)


def main(workflow_id: str, id: str) -> None:
    DBOS(config={"name": "reports", "system_database_url": os.environ["DBOS_SYSTEM_DATABASE_URL"]})
    DBOS.launch()
    try:
        with SetWorkflowID(workflow_id):
            DBOS.start_workflow(write_report, id).get_result()
    finally:
        DBOS.destroy()
        pool.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
