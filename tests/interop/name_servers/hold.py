"""Holds the scope `python` until the file `done` exists. Fails if the grant is lost."""

import time
from pathlib import Path

import epochd

with epochd.connect().grant("python", ttl=5) as grant:
    Path("python.holds").touch()
    while not Path("done").exists():
        grant.check()
        time.sleep(0.1)
