"""Uses an object store in the way that its first argument names."""

from __future__ import annotations

import asyncio
import importlib
import os
import re
import signal
import sys
import warnings
from contextlib import suppress
from pathlib import Path

import epochd

way, url, scope = sys.argv[1:]
store = epochd.ObjectStore(url)
# Ignore the warnings about a fork with threads, and about patching after `ssl` was imported.
warnings.simplefilter("ignore")
signal.signal(signal.SIGINT, signal.default_int_handler)


def late() -> None:
    with client.grant(scope) as g:
        g.objects(store).put("k", "first", intent="first")
        print(g.epoch)
        input()
        g.objects(store).put("k", "late")


def from_stdin() -> None:
    with client.grant(scope) as g:
        g.objects(store).put("k", sys.stdin.buffer)


def from_stdin_async() -> None:
    async def put() -> None:
        async with client.grant(scope) as g:
            await g.objects(store).aput("k", Path("/dev/stdin"))

    asyncio.run(put())


def forked() -> None:
    with client.grant(scope) as g:
        g.objects(store).put("k", "parent")
        if os.fork() == 0:
            with suppress(epochd.UsageError):
                g.objects(store).put("k", "child")
            with client.grant(f"{scope}/child") as own:
                own.objects(store).put("k", store.reader(scope).get("k").data)
            sys.exit()
        assert os.wait()[1] == 0
        assert store.reader(f"{scope}/child").get("k").data == b"parent"


def greenlets() -> None:
    importlib.import_module("gevent.monkey").patch_all()
    pool = importlib.import_module("gevent.pool").Pool()
    with client.grant(scope) as g:
        pool.map(lambda key: g.objects(store).put(key, key), "abc")
        assert pool.map(lambda key: g.objects(store).get(key).data, "abc") == [b"a", b"b", b"c"]


def large() -> None:
    with client.grant(scope) as g, open(os.devnull, "wb") as nowhere:
        g.objects(store).put("k", Path(input()))
        g.objects(store).download("k", nowhere)
        g.objects(store).delete("k")
        print(g.objects(store).sweep(grace=0).removed_bytes)
    print(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0])


with epochd.connect() as client:
    globals()[way]()
