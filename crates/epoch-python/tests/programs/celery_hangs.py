"""The manual's Celery worker. Files in its folder make a task's first delivery hang or finish."""

import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import celery_worker
from celery import signals


def research(id: str) -> Iterator[str]:
    try:
        os.symlink(str(os.getpid()), f"{id}.first")
    except FileExistsError:
        yield "later"
        return
    while not Path(f"{id}.finish").exists():
        time.sleep(0.01)
        if not Path(f"{id}.hang").exists():
            yield ""
    yield "first"


@signals.task_postrun.connect
def record_ending(args: list[str], state: str, retval: Any, **_: Any) -> None:
    with open(f"{args[0]}.endings", "a") as endings:
        print(type(retval.exc).__name__ if state == "RETRY" else state, file=endings)


celery_worker.research = research
celery_worker.write_report.default_retry_delay = 1
# By default, the broker delivers a task again after an hour.
celery_worker.app.conf.broker_transport_options = {
    "visibility_timeout": 4,
    "unacked_restore_interval": 1,
    "unacked_restore_throttle": 1,
}
celery_worker.app.worker_main(
    ["--quiet", "worker", "--pool=prefork", "--concurrency=2", "--without-mingle"]
)
