"""Derives tasks and attempt numbers from an activity's info.

TypeScript workers and other releases of this package must compute the same tasks, and numbers in
the same order, because they can serve one task queue.
"""

from __future__ import annotations

import hashlib
import unicodedata
from datetime import datetime, timedelta, timezone

from temporalio import activity

#: The most bytes of a namespace, id or scope within a task's name. With this limit, three of them
#: fit into the name.
_PART_BYTES_MAX = 256
#: The last three digits of an attempt's number hold Temporal's own attempt count.
_COUNTS = 1000
_UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


def attempt_of(info: activity.Info) -> tuple[str, int] | None:
    """Returns an activity's task and attempt number.

    Returns None for a local activity, whose attempts have no order.

    The task's name ends with the time at which the activity was first scheduled, because a run can
    reuse an activity id. An activity reset restarts Temporal's attempt count, so that count alone
    cannot be the attempt number. The number consists of the milliseconds from that first time until
    the server started this attempt, followed by three digits for the count. For example, 31250002
    is Temporal's attempt 2, started after 31.25 s. The very first attempt has the number 1.
    """
    if info.is_local:
        return None
    run_id = info.workflow_run_id or info.activity_run_id or ""
    first_ms = unix_ms(info.scheduled_time)
    task = f"temporal/{_part(info.namespace)}/{_part(run_id)}/{_part(info.activity_id)}/{first_ms}"
    return task, _number(info, since_ms=first_ms)


def attempt_of_run(info: activity.Info, scope: str) -> tuple[str, int]:
    """Returns the task and attempt number under which a workflow holds `scope`.

    All runs of a workflow id share the task. The number counts from 1970, so a later run, a later
    block of one run and a retry of this activity each replace what came before.
    """
    task = f"temporal-run/{_part(info.namespace)}/{_part(info.workflow_id or '')}/{_part(scope)}"
    return task, _number(info, since_ms=0)


def unix_ms(moment: datetime) -> int:
    return (moment - _UNIX_EPOCH) // timedelta(milliseconds=1)


def _number(info: activity.Info, since_ms: int) -> int:
    # A retry's scheduled time is no order: if an operator changes the activity's options during the
    # back-off, Temporal 1.31 dates the retry from the last failure, or from 1970 if all earlier
    # attempts timed out. The server's start times always rise.
    first_ms = unix_ms(info.scheduled_time)
    is_first = info.attempt == 1 and unix_ms(info.current_attempt_scheduled_time) == first_ms
    own_ms = first_ms if is_first else max(unix_ms(info.started_time), first_ms)
    return (own_ms - since_ms) * _COUNTS + min(info.attempt, _COUNTS - 1)


def _part(text: str) -> str:
    has_control = any(unicodedata.category(character) == "Cc" for character in text)
    if has_control or len(text.encode()) > _PART_BYTES_MAX:
        return f"sha256-{hashlib.sha256(text.encode()).hexdigest()[:32]}"
    return text
