"""Holds a scope while one C call spins with the interpreter lock held."""

import itertools
import sys
import threading
import time

import epochd

scope, ttl, seconds = sys.argv[1:]
ticks: list[float] = []


def tick() -> None:
    while True:
        ticks.append(time.monotonic())
        time.sleep(0.05)


with epochd.connect() as client, client.grant(scope, ttl=ttl) as g:
    threading.Thread(target=tick, daemon=True).start()
    print(g.epoch)
    end = time.monotonic() + float(seconds)
    starts = iter(time.monotonic, None)
    # No bytecode runs between these iterators, so the lock is never offered to another thread.
    began = min(itertools.takewhile(end.__gt__, starts))
    assert end - began > float(ttl), "the call was shorter than a TTL"
    assert not any(began < at < end for at in ticks), "another thread has run meanwhile"
    g.check()
    print("still held")
    input()
