"""One attempt of a task, and the block whose grants all belong to it."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Callable

from . import _native, _settings
from ._calls import awaitable, can_wait
from ._cluster import Cluster
from ._errors import AttemptReplaced, GrantLost, Refused, Unavailable, UsageError, translated
from ._guesses import Guesses
from ._reply import Reply

#: How long a block's end waits to learn whether it was replaced. It outlasts a leader election.
_ASK_SECONDS = 3.0
_NUMBER_MAX = 2**53 - 1

_ambient: ContextVar[Attempt | None] = ContextVar("epochd.attempt", default=None)
#: The attempts whose job runs in this process, in any context.
_running: dict[tuple[str, int], Attempt] = {}


class Attempt:
    """What the grants of one attempt share in this process."""

    def __init__(self, task: object, number: object) -> None:
        self.task = _settings.text("task", task)
        self.number = _number(number)
        with translated():
            _native.check_attempt(self.task, self.number)
        self.key = (self.task, self.number)
        #: The higher attempt's number, once it is known.
        self.replaced_by: int | None = None
        #: Why the last `ask` could not rule a replacement out.
        self.doubt: BaseException | None = None
        self._clusters: list[Cluster] = []
        self._guesses: dict[tuple[str, str], Guesses] = {}
        self._has_ended = False
        #: Whether the grants that outlast the job are lost, and what tells each held one so.
        self._is_abandoned = False
        self._held: set[Callable[[], None]] = set()

    def __str__(self) -> str:
        return f"attempt {self.number} of the task {self.task!r}"

    def intent(self, step: str) -> str:
        with translated():
            return _native.task_intent(self.task, _settings.text("step", step))

    def guesses(self, kind: str, scope: str) -> Guesses:
        return self._guesses.setdefault((kind, scope), Guesses(self.intent(kind)))

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Makes this the attempt of the grants that the caller takes."""
        outer = _ambient.get()
        _ambient.set(self)
        is_first = _running.setdefault(self.key, self) is self
        try:
            yield
        finally:
            if is_first:
                del _running[self.key]
            self._has_ended = True
            # Not ContextVar.reset, which fails where a framework leaves the block in another task.
            _ambient.set(outer)

    def abandon_grants(self) -> None:
        """The job system is about to get an outcome, which a later write would contradict."""
        self._is_abandoned = True
        for abandon in self._held.copy():
            abandon()

    def watch(self, abandon: Callable[[], None]) -> None:
        self._held.add(abandon)
        if self._is_abandoned:
            abandon()

    def unwatch(self, abandon: Callable[[], None]) -> None:
        self._held.discard(abandon)

    def begin_grant(self, cluster: Cluster) -> None:
        """Raises if the attempt may take no more grants. `ask` includes `cluster` from now on."""
        if self.replaced_by is not None:
            raise self.replacement(None)
        if self._has_ended or self._is_abandoned:
            # A queue's consumer keeps the context of the job that started it. Other jobs would get
            # that job's intents, and their writes would count as replays.
            raise UsageError(
                f"this thread or asyncio task was started inside {self}, which has ended; wait for "
                "it in the job. If it serves other jobs, start it outside, or give this grant "
                "their task= and attempt="
            )
        if not any(cluster.is_like(known) for known in self._clusters):
            self._clusters.append(cluster)

    def ask(self) -> None:
        """Updates `replaced_by` and `doubt`. It makes no call if no grant was requested."""
        deadline = time.monotonic() + (_ASK_SECONDS if can_wait() else 0)
        with self._asking() as replies:
            for reply in replies:
                reply.wait(deadline - time.monotonic())

    async def ask_async(self) -> None:
        with self._asking() as replies:
            if replies:
                await asyncio.wait([awaitable(reply) for reply in replies], timeout=_ASK_SECONDS)

    def replacement(self, cause: BaseException | None) -> AttemptReplaced:
        """The error of a replaced attempt. It keeps what a guard's refusal says about the write."""
        message = (
            f"ATTEMPT_REPLACED: {self} was replaced by attempt {self.replaced_by}; stop, and "
            "report neither success nor failure to the job system"
        )
        detail = {"reason": "ATTEMPT_REPLACED", "replaced_by": self.replaced_by}
        earlier = cause.detail if isinstance(cause, GrantLost) else {}
        error = AttemptReplaced(message, {**earlier, **detail})
        if isinstance(cause, Refused):
            error.recorded = cause.recorded
            error.intent, error.payload = cause.intent, cause.payload
        return error

    @contextmanager
    def _asking(self) -> Iterator[list[Reply]]:
        clusters = self._clusters if self.replaced_by is None else []
        replies = [cluster.replaced_by(self.task, self.number) for cluster in clusters]
        try:
            yield replies
        finally:
            # Also after a cancellation, which must not pass for a "no".
            doubt = None
            for reply in replies:
                if error := (reply.exception() if reply.done() else self._unanswered()):
                    doubt = error
                elif higher := reply.result():
                    self.replaced_by = int(higher)
            self.doubt = doubt

    def _unanswered(self) -> Unavailable:
        return Unavailable(
            f"the cluster did not say within {_ASK_SECONDS:g} s whether {self} was replaced; what "
            "it has committed is stored, so let the job system deliver the task again"
        )


class AttemptBlock:
    """What `epochd.attempt` returns, for `with` or `async with`."""

    def __init__(self, task: str, number: int | str) -> None:
        self._attempt = Attempt(task, number)
        self._applied = self._attempt.applied()
        self._was_entered = False

    def __enter__(self) -> None:
        if self._was_entered:
            raise UsageError("this attempt() was entered before; call it again for each block")
        self._was_entered = True
        self._applied.__enter__()

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._applied.__exit__(None, None, None)
        self._attempt.abandon_grants()
        if _is_outcome(error):
            self._attempt.ask()
            self._raise_verdict(error)

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(
        self, _kind: object, error: BaseException | None, _traceback: object
    ) -> None:
        self._applied.__exit__(None, None, None)
        self._attempt.abandon_grants()
        if _is_outcome(error):
            await self._attempt.ask_async()
            self._raise_verdict(error)

    def _raise_verdict(self, error: BaseException | None) -> None:
        if self._attempt.replaced_by is not None and not isinstance(error, AttemptReplaced):
            raise self._attempt.replacement(error) from error
        if self._attempt.doubt is not None and error is None:
            raise self._attempt.doubt


def attempt(task: str, attempt: int | str) -> AttemptBlock:
    """A `with` or `async with` block for one delivery of a job. Its grants belong to that attempt.

    `task` is the same in each delivery, and `attempt` rises from 1. The first grant ends the grants
    of all lower attempts. Tasks and `asyncio.to_thread` inherit the attempt; a plain thread does
    not.

    If the block has requested a grant, its end asks the cluster for a higher attempt. If there is
    one, it raises `AttemptReplaced`, whatever the block has returned, raised or caught. If the
    cluster does not answer, a block without an error raises `Unavailable`.
    """
    return AttemptBlock(task, attempt)


def attempt_of_grant(own: Attempt | None, of_client: Attempt | None) -> Attempt | None:
    """A grant that names a running job's attempt counts for that job, also from a plain thread."""
    ambient = _ambient.get()
    given = own if ambient else own or of_client
    if given is None:
        return ambient
    if ambient and ambient.key == given.key:
        if not ambient._has_ended:
            return ambient
        # Only an activity that completes later goes on after its function has ended.
        if ambient._is_abandoned:
            given = ambient
    return _running.get(given.key, given)


def given_attempt(task: object, number: object) -> Attempt | None:
    """The attempt that the options `task` and `attempt` name."""
    require_both(task, number)
    return None if task is None else Attempt(task, number)


def require_both(task: object, number: object) -> None:
    if (task is None) != (number is None):
        raise UsageError(
            "task= and attempt= go together; give the job's id and its delivery count from 1, or "
            "neither if the job system does not count deliveries"
        )


def _number(value: object) -> int:
    """Variables and message attributes give the number as text."""
    if isinstance(value, str) and re.fullmatch(r"\s*\d{1,20}\s*", value):
        value = int(value.strip())
    if value == 0:
        raise UsageError("attempts count from 1; if the job system counts retries from 0, add 1")
    return _settings.whole("attempt", value, 1, _NUMBER_MAX)


def _is_outcome(error: BaseException | None) -> bool:
    """Ctrl-C, an exit and a cancellation pass unchanged."""
    return error is None or isinstance(error, Exception)
