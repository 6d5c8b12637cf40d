"""A step's connection to the test, which can hold the step at each point that it names.

The step sends who it is as a line of JSON, and then a line for each point. The test answers each
line when the step may go on. The connection closes when the step ends.
"""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Callable

from temporalio import activity

import epochd


def identity(grant: epochd.Grant) -> str:
    info = activity.info()
    run = {"workflow": info.workflow_id, "run": info.workflow_run_id, "attempt": info.attempt}
    return json.dumps({"pid": os.getpid(), **run, "epoch": grant.epoch})


@contextmanager
def linked(grant: epochd.Grant) -> Iterator[Callable[[str], None]]:
    """Yields a function that names a point and waits there. Reports the name of a step's error."""
    address = ("127.0.0.1", int(os.environ["STEPS_PORT"]))
    with socket.create_connection(address) as test, test.makefile("rw") as lines:

        def reach(point: str) -> None:
            print(point, file=lines, flush=True)
            lines.readline()

        reach(identity(grant))
        try:
            yield reach
        except BaseException as error:
            reach(f"failed {type(error).__name__}")
            raise
