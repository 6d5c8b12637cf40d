"""Uses the package under gevent. The first argument says when gevent patches the process."""

from __future__ import annotations

import contextlib
import faulthandler
import importlib
import os
import resource
import sys
import warnings
from typing import Any

gevent: Any = importlib.import_module("gevent")
monkey: Any = importlib.import_module("gevent.monkey")
order, scope, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
# Ignore the warnings about a fork with threads, and about patching after `ssl` was imported.
warnings.simplefilter("ignore")
if order != "after use":
    monkey.patch_all()

import epochd  # noqa: E402

if order == "before a fork":
    # Use up the low file descriptors, so that the client gets numbers too high for `select`.
    resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
    files = [os.dup(0) for _ in range(1100)]
client = epochd.connect(ttl="1h", deadline=30)
with client.grant(scope):
    pass
if order == "after use":
    monkey.patch_all()
if order == "before a fork" and (child := os.fork()):
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
faulthandler.dump_traceback_later(50, exit=True)
events: Any = importlib.import_module("gevent.event")


def all_of(function: Any) -> None:
    gevent.joinall([gevent.spawn(function, number) for number in range(count)], raise_error=True)


def take_turns(_: int) -> None:
    with client.grant(scope, wait="1h") as g:
        epochs.append(g.epoch)
        gevent.sleep(0)
        assert epochs[-1] == g.epoch


def hold_together(number: int) -> None:
    with client.grant(f"{scope}/{number}") as g:
        holding.append(number)
        if len(holding) == count:
            all_hold.set()
        all_hold.wait()
        assert epochd.current_grant() is g


def wait_for_ever() -> None:
    with client.grant(scope, wait="1h"):
        sys.exit("the scope had two holders")


epochs: list[int] = []
all_of(take_turns)
assert epochs == sorted(set(epochs)) and len(epochs) == count

holding: list[int] = []
all_hold = events.Event()
all_of(hold_together)

with client.grant(scope) as held:
    waiter = gevent.spawn(wait_for_ever)
    with gevent.Timeout(0.1, False):
        wait_for_ever()
    waiter.kill()
    with gevent.Timeout(0.01, False):
        held.lost.wait()
    watcher = gevent.spawn(held.lost.wait)
    gevent.sleep(0)
assert watcher.get()

with client.watch(scope) as changes:
    with gevent.Timeout(0.01, False):
        sys.exit(f"nothing has changed, but the watch says {next(changes)}")
    reader = gevent.spawn(next, changes)
    with client.grant_any([scope]) as held:
        assert reader.get().epoch == held.epoch
# This grant would fail if a cancelled waiter had stayed in the queue and got the scope.
with client.grant(scope):
    pass
with contextlib.suppress(epochd.UsageError):
    sys.exit(f"{epochd.current_grant()} is still the current grant")
never_left = client.grant(scope).__enter__()
print("done")
