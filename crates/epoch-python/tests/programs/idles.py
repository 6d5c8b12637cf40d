"""Checks that the package runs no Python code in the background once a call has returned.

A host such as uWSGI may fork then, without the interpreter lock.
"""

import _thread
import asyncio
import sys
import time
from typing import Any
from unittest import mock

import epochd
from epochd import _calls

scope, folder = sys.argv[1:]
with mock.patch.object(_thread, "start_new_thread") as start:
    client, store = epochd.connect(), epochd.ObjectStore(f"file://{folder}")
start.assert_not_called()


class SlowLoop(asyncio.SelectorEventLoop):
    """Delays the thread that wakes it, as a busy machine does."""

    is_being_woken = False

    def call_soon_threadsafe(self, *arguments: Any, **options: Any) -> asyncio.Handle:  # type: ignore[override]
        self.is_being_woken = True
        handle = super().call_soon_threadsafe(*arguments, **options)
        time.sleep(0.05)
        self.is_being_woken = False
        return handle


async def use() -> None:
    async with client.grant(scope):
        pass
    assert not loop.is_being_woken


_calls._YIELD_SECONDS_MAX = 60
loop = SlowLoop()
loop.run_until_complete(use())
loop.close()
