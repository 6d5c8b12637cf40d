"""An application with a client and a verifier at module level, for every server that forks.

If `USED` is set, the import uses both, and holds a scope until the process exits.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import epochd

GRANTS_PER_JOB = 3

client = epochd.connect(ttl="1h", barriers=[])
verifier = epochd.Verifier()
_until_exit = contextlib.ExitStack()


def job(name: str) -> None:
    """Holds scopes in several threads until a file `finish` exists. Then creates `name`."""
    folder, start = Path(name).parent, threading.Barrier(GRANTS_PER_JOB)

    def hold(number: int) -> None:
        start.wait()
        with client.grant(f"{name}/{number}") as g:
            assert verifier.verify(g.certificate, g.scope).epoch == g.epoch
            while not (folder / "finish").exists():
                time.sleep(0.01)

    with ThreadPoolExecutor(GRANTS_PER_JOB) as threads:
        list(threads.map(hold, range(GRANTS_PER_JOB)))
    Path(name).touch()


def application(request: dict[str, Any], respond: Any) -> list[bytes]:
    job(request["PATH_INFO"][1:])
    respond("200 OK", [("Content-Length", "0")])
    return []


if os.environ["USED"]:
    _own = _until_exit.enter_context(client.grant(f"imports/{os.getpid()}/{uuid.uuid4()}"))
    verifier.verify(_own.certificate, _own.scope)
