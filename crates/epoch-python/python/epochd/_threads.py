"""Threads and waiting, with and without gevent. Only this module knows about greenlets.

gevent may patch the standard library after this package is imported, so each call checks for it
again.
"""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import sys
import threading
import weakref
from importlib import import_module
from typing import Any, Callable

from ._errors import UsageError

#: A weak reference to a task, greenlet or thread. It is weak so that an unreachable task is freed
#: together with its lease.
Caller = Callable[[], object]


def _gevent() -> Any:
    """Returns the gevent package if it has patched this process, and None otherwise."""
    # Use getattr with defaults, because another thread may be in the middle of importing gevent.
    gevent = sys.modules.get("gevent")
    is_patched = getattr(getattr(gevent, "monkey", None), "is_anything_patched", None)
    return gevent if is_patched is not None and is_patched() else None


def refuse_eventlet() -> None:
    """Raises under eventlet, where each wait of this package would block all green threads."""
    is_patched = getattr(sys.modules.get("eventlet.patcher"), "is_monkey_patched", None)
    if is_patched is not None and any(map(is_patched, ("thread", "socket", "select", "time"))):
        raise UsageError(
            "eventlet has patched this process, and epochd would hang in it; use gevent, threads "
            "or processes, as with `--pool gevent` in Celery or `--worker-class gevent` in Gunicorn"
        )


def refuse_workflow_code() -> None:
    """Raises in a Temporal workflow, whose event loop would never see the cluster's answer."""
    if (workflow := _temporal_workflow()) and workflow.in_workflow():
        raise UsageError(
            "workflow code must not call the cluster, because Temporal replays it; use `async with "
            "epochd.temporal.workflow_grant(scope):` there, or make this call in an activity"
        )


def is_in_workflow_sandbox() -> bool:
    """Whether Temporal is running a copy of the caller's module, as it does for each workflow."""
    return bool((workflow := _temporal_workflow()) and workflow.unsafe.in_sandbox())


def _temporal_workflow() -> Any:
    """Returns the module `temporalio.workflow` if the program has imported it, else None."""
    # The package gets this attribute only when the import has finished.
    workflow = getattr(sys.modules.get("temporalio"), "workflow", None)
    return workflow if hasattr(workflow, "in_workflow") else None


def _unpatched(name: str) -> Any:
    gevent = _gevent()
    return gevent.monkey.get_original("_thread", name) if gevent else getattr(_thread, name)


def start_os_thread(function: Callable[..., None], *arguments: object) -> None:
    """Starts a daemon thread that is never a greenlet. Unlike `Thread.start`, it takes no lock."""
    _unpatched("start_new_thread")(function, arguments)


def os_thread_id() -> int:
    return int(_unpatched("get_ident")())


def caller() -> Caller:
    """Returns a weak reference to the running asyncio task, else the greenlet, else the thread."""
    with contextlib.suppress(RuntimeError):
        task = asyncio.current_task()
        if task is not None:
            return weakref.ref(task)
    gevent = _gevent()
    return weakref.ref(gevent.getcurrent() if gevent else threading.current_thread())


def is_in_hub() -> bool:
    """Whether the caller runs in gevent's event loop (the hub), which must not block."""
    gevent = _gevent()
    return gevent is not None and isinstance(gevent.getcurrent(), gevent.hub.Hub)


def alarm() -> tuple[Callable[[float], object], Callable[[], object]]:
    """Returns a function that sleeps with a time-out, and one that wakes it from any thread.

    Each pair serves a single wait, so Ctrl-C cannot leave a lock held that anyone else needs.
    """
    gevent = _gevent()
    if gevent is not None:
        event, loop = import_module("gevent.event").Event(), gevent.get_hub().loop
        return event.wait, lambda: loop.run_callback_threadsafe(event.set)
    lock = _thread.allocate_lock()
    lock.acquire()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):
            lock.release()

    return lambda seconds: lock.acquire(timeout=seconds), wake
