"""Interrupts blocks at many points. After each, the scope must be free and the client must work.

`signals` are real and randomly timed. `blocking` and `asyncio` raise before one bytecode each.
"""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import os
import random
import signal
import sys
import time
import warnings
from types import FrameType
from typing import Any

import epochd

style, scope, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
client = epochd.connect(ttl="1h")
chance = random.Random(1)
OWN_FILES = (os.path.dirname(epochd.__file__), __file__)
#: As a REPL or an error reporter does, which keeps the interrupted frames alive.
caught: list[BaseException] = []

# Python reports an interrupt in a finalizer, and a coroutine that an interrupt kept from starting.
sys.unraisablehook = lambda _: None
warnings.simplefilter("ignore", RuntimeWarning)


def block() -> None:
    with client.grant(scope) as g:
        assert epochd.current_grant() is g


async def async_block() -> None:
    async with client.grant(scope) as g:
        assert epochd.current_grant() is g


def run_traced(interrupt_at: int) -> int:
    """Returns how many bytecodes ran."""
    steps = 0

    def trace(frame: FrameType, event: str, _: object) -> Any:
        nonlocal steps
        # asyncio's own code does not survive every interrupt.
        if style == "asyncio" and not frame.f_code.co_filename.startswith(OWN_FILES):
            return None
        frame.f_trace_opcodes = True
        if event == "opcode":
            steps += 1
            if steps == interrupt_at:
                raise KeyboardInterrupt
        return trace

    sys.settrace(trace)
    try:
        asyncio.run(async_block()) if style == "asyncio" else block()
    except KeyboardInterrupt as interrupt:
        caught.append(interrupt)
    finally:
        sys.settrace(None)
    return steps


def run_with_signal(delay: float) -> None:
    try:
        signal.setitimer(signal.ITIMER_REAL, delay)
        # A finalizer can swallow the interrupt.
        while signal.getitimer(signal.ITIMER_REAL)[0]:
            block()
    except KeyboardInterrupt as interrupt:
        caught.append(interrupt)


def check() -> None:
    faulthandler.dump_traceback_later(30, exit=True)
    with contextlib.suppress(epochd.UsageError):
        sys.exit(f"{epochd.current_grant()} is still the current grant")
    block()


check()
if style == "signals":
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    started = time.monotonic()
    block()
    duration = time.monotonic() - started
    for _ in range(count):
        # Most of a block is a wait, so half of the signals aim at its start.
        run_with_signal(chance.uniform(1e-6, chance.choice([duration, 3e-4])))
        check()
else:
    points = range(1, run_traced(0) + 1)
    for point in chance.sample(points, min(count, len(points))):
        run_traced(point)
        check()
print(len(caught))
