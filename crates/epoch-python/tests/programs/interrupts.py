"""Interrupts grant blocks at many points.

After each interrupt, the scope must be free and the client must still work.

The style `signals` sends real signals at random times. The styles `blocking`, `asyncio` and `all`
raise KeyboardInterrupt before each bytecode in turn. The last one takes two scopes at once.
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
#: The interrupts are kept, as a REPL or an error reporter would keep them. That keeps the
#: interrupted frames alive.
caught: list[BaseException] = []

# Silence Python's reports of an interrupt in a finalizer, and of a coroutine that never started.
sys.unraisablehook = lambda _: None
warnings.simplefilter("ignore", RuntimeWarning)


def block() -> None:
    if style == "all":
        with client.grant_all([scope, f"{scope}/2"]) as grants:
            assert epochd.current_grant(scope) is grants[0]
        return
    with client.grant(scope) as g:
        assert epochd.current_grant() is g


async def async_block() -> None:
    async with client.grant(scope) as g:
        assert epochd.current_grant() is g


def run_traced(interrupt_at: int) -> int:
    """Runs a block, interrupted at bytecode `interrupt_at`. Returns how many bytecodes ran."""
    steps = 0

    def trace(frame: FrameType, event: str, _: object) -> Any:
        nonlocal steps
        # Do not interrupt asyncio's own code, which does not survive an interrupt at every point.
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
        # Loop only until the timer has fired, because a finalizer can swallow the interrupt.
        while signal.getitimer(signal.ITIMER_REAL)[0]:
            block()
    except KeyboardInterrupt as interrupt:
        caught.append(interrupt)


def check() -> None:
    faulthandler.dump_traceback_later(30, exit=True)
    with contextlib.suppress(epochd.UsageError):
        sys.exit(f"{epochd.current_grant(scope)} is still the current grant")
    block()


check()
if style == "signals":
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    started = time.monotonic()
    block()
    duration = time.monotonic() - started
    for _ in range(count):
        # A grant's block spends most of its time waiting, and runs Python code mainly at its start.
        # So half of the signals are timed to arrive at the start.
        run_with_signal(chance.uniform(1e-6, chance.choice([duration, 3e-4])))
        check()
else:
    points = range(1, run_traced(0) + 1)
    for point in chance.sample(points, min(count, len(points))):
        run_traced(point)
        check()
print(len(caught))
