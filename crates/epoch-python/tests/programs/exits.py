"""Exits while grants and waits are still open.

They are open in a daemon thread, in a generator, and in a task of a stopped event loop.
"""

import asyncio
import contextlib
import sys
import threading
from collections.abc import Iterator

import epochd

scope = sys.argv[1]
client = epochd.connect(ttl="1h")
held = threading.Semaphore(0)


def in_thread(name: str) -> None:
    with client.grant(f"{scope}/{name}", wait="1h") as g:
        held.release()
        while True:
            g.lost.wait(0.001)


def in_loop() -> None:
    while True:
        with contextlib.suppress(epochd.GrantLost), client.grant(f"loop/{scope}", wait="1h"):
            pass


def in_generator() -> Iterator[None]:
    with client.grant(f"{scope}/generator"):
        yield


async def in_task() -> None:
    async with client.grant(f"{scope}/task"):
        loop.stop()
        await asyncio.Event().wait()


never_left = client.grant(f"{scope}/main").__enter__()
generator = in_generator()
next(generator)
loop = asyncio.new_event_loop()
loop.set_exception_handler(lambda *_: None)
task = loop.create_task(in_task())
loop.run_forever()
loop.close()
for name in ("thread", "main"):
    threading.Thread(target=in_thread, args=(name,), daemon=True).start()
for _ in range(4):
    threading.Thread(target=in_loop, daemon=True).start()
held.acquire()
print("holding")
input()
