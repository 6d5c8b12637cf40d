"""The manual's DBOS workflow. It is killed when a step has done its work, before DBOS records that.

The first argument is the step's number, from 1. The others are the example's.
"""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import dbos_workflow
from dbos import DBOS


def crashing(block: Callable[..., Any]) -> Callable[..., Any]:
    @contextmanager
    def run(*arguments: Any, **options: Any) -> Iterator[Any]:
        with block(*arguments, **options) as grant:
            yield grant
        if DBOS.step_id == int(sys.argv[1]):
            os.kill(os.getpid(), signal.SIGKILL)

    return run


client = dbos_workflow.client
dbos_workflow.client = mock.Mock(
    wraps=client, grant=crashing(client.grant), resume=crashing(client.resume)
)
dbos_workflow.main(*sys.argv[2:])
