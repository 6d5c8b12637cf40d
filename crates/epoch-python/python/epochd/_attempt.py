"""One attempt (delivery) of a job, and the `attempt()` block that assigns grants to it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Callable, Protocol

from . import _native, _settings
from ._calls import awaitable, can_wait
from ._cluster import Cluster
from ._errors import AttemptReplaced, GrantLost, Refused, Unavailable, UsageError, translated
from ._reply import Reply

#: How long the end of a block waits for the cluster to report whether the attempt was replaced.
#: This is longer than a leader election takes.
_ASK_SECONDS = 3.0

_ambient: ContextVar[Attempt | None] = ContextVar("epochd.attempt", default=None)
#: The attempts that are running in any thread or asyncio task of this process, by `Attempt.key`.
_running: dict[tuple[str, int], Attempt] = {}


class Limit(Protocol):
    """Says when a job system gives an attempt up. Any thread may call it."""

    def reason(self) -> str | None:
        """Returns why the job system has given the attempt up, or None if it has not."""


class Attempt:
    """The state that all grants of one job attempt share in this process."""

    def __init__(self, task: object, number: object, limit: Limit | None = None) -> None:
        self.task = _settings.text("task", task)
        self.number = _settings.attempt_number(number)
        with translated():
            _native.check_attempt(self.task, self.number)
        self.key = (self.task, self.number)
        #: The `user` of the task's intents (see `IntentUse`). Outside a block, it is the key, since
        #: each grant that names the attempt has an `Attempt` of its own.
        self.intent_user: object = self.key
        #: The number of the attempt that replaced this one, once it is known.
        self.replaced_by: int | None = None
        #: If the last call of `ask` could not find out whether this attempt was replaced, this is
        #: the error that it got.
        self.doubt: BaseException | None = None
        self.limit = limit
        #: Whether the cluster still refuses lower attempts after this one's last grant has ended.
        self.is_remembered = True
        #: Why the job system has given this attempt up, once `review` has found that out.
        self.given_up: str | None = None
        self._clusters: list[Cluster] = []
        self._has_ended = False
        #: Once the job has ended, its remaining grants count as lost. `_held` has a callback for
        #: each held grant, which marks that grant as lost.
        self._is_abandoned = False
        self._held: set[Callable[[], None]] = set()

    def __str__(self) -> str:
        return f"attempt {self.number} of the task {self.task!r}"

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Assigns the grants that are taken inside this `with` block to this attempt."""
        outer = _ambient.get()
        self.intent_user = object()
        _ambient.set(self)
        is_first = _running.setdefault(self.key, self) is self
        try:
            yield
        finally:
            if is_first:
                del _running[self.key]
            self._has_ended = True
            # ContextVar.reset would fail if a framework leaves the block in another asyncio task.
            _ambient.set(outer)

    def abandon_grants(self) -> None:
        """Marks all grants of this attempt as lost.

        The job system is about to get the job's outcome, and a later write could contradict it.
        """
        self._is_abandoned = True
        for abandon in self._held.copy():
            abandon()

    def review(self) -> str | None:
        """Updates and returns `given_up`. It reads the clock, so it is correct after a pause."""
        if self.given_up is None and self.limit is not None:
            self.given_up = self.limit.reason()
        return self.given_up

    def watch(self, abandon: Callable[[], None]) -> None:
        self._held.add(abandon)
        if self._is_abandoned:
            abandon()

    def unwatch(self, abandon: Callable[[], None]) -> None:
        self._held.discard(abandon)

    def require_current(self) -> None:
        """Raises if the attempt was replaced, was given up or has ended."""
        if self.replaced_by is not None:
            raise self.replacement(None)
        if self._has_ended or self._is_abandoned:
            # A queue's consumer thread inherits the context of the job that started it. Without
            # this error, later jobs would use that job's intent ids, and the guard would skip their
            # writes as replays.
            raise UsageError(
                f"this thread or asyncio task was started inside {self}, which has ended; wait for "
                "it in the job. If it serves other jobs, start it outside, or give this grant "
                "their task= and attempt="
            )
        if reason := self.review():
            raise GrantLost(f"{self} gets no grant, because {reason}; stop")

    def add_cluster(self, cluster: Cluster) -> None:
        """Adds `cluster` to the clusters that `ask` will query."""
        if not any(cluster.is_like(known) for known in self._clusters):
            self._clusters.append(cluster)

    def ask(self) -> None:
        """Queries the clusters for a higher attempt, and updates `replaced_by` and `doubt`.

        If this attempt has requested no grant, no cluster is queried.
        """
        deadline = time.monotonic() + (_ASK_SECONDS if can_wait() else 0)
        with self._asking() as replies:
            for reply in replies:
                reply.wait(deadline - time.monotonic())

    async def ask_async(self) -> None:
        with self._asking() as replies:
            if replies:
                await asyncio.wait([awaitable(reply) for reply in replies], timeout=_ASK_SECONDS)

    def replacement(self, cause: BaseException | None) -> AttemptReplaced:
        message = (
            f"ATTEMPT_REPLACED: {self} was replaced by attempt {self.replaced_by}; stop, and "
            "leave the job to that one"
        )
        detail = {"reason": "ATTEMPT_REPLACED", "replaced_by": self.replaced_by}
        return replacement(message, detail, cause)

    @contextmanager
    def _asking(self) -> Iterator[list[Reply]]:
        clusters = self._clusters if self.replaced_by is None else []
        replies = [cluster.replaced_by(self.task, self.number) for cluster in clusters]
        try:
            yield replies
        finally:
            # This also runs after a cancellation. A query that got no answer must set `doubt`, and
            # must not be taken to mean that the attempt was not replaced.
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
    """The context manager that `epochd.attempt` returns, for `with` or `async with`."""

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
    """Returns a `with` or `async with` block whose grants belong to one delivery of a job.

    `task` names the job, and is the same in each delivery. `attempt` counts the deliveries from 1.
    The attempt's first grant ends the grants of all lower attempts. Tasks of asyncio and
    `asyncio.to_thread` inherit the attempt. To pass it to a plain thread, start the thread with
    `contextvars.copy_context().run`.

    If the block has requested a grant, the end of the block queries the cluster for a higher
    attempt. If there is one, it raises `AttemptReplaced`, whatever the block has returned, raised
    or caught. If the cluster does not answer within 3 s, it raises the block's own error, or else
    `Unavailable`.

    A thread or task that inherited the attempt may outlive the block. A new grant then raises
    `UsageError`, unless it names another attempt. A grant that is still held is lost: its writes
    are refused, and an open `Grant.transaction` rolls back. After `Grant.admit`, your own commit
    can still succeed, but only before the next attempt's barrier or write. To store nothing, call
    `Grant.check` before that commit.
    """
    return AttemptBlock(task, attempt)


def replacement(
    message: str, detail: Mapping[str, object], cause: BaseException | None
) -> AttemptReplaced:
    """Builds `AttemptReplaced`. If `cause` is a guard's refusal, its details are copied."""
    earlier = cause.detail if isinstance(cause, GrantLost) else {}
    error = AttemptReplaced(message, {**earlier, **detail})
    if isinstance(cause, Refused):
        error.recorded = cause.recorded
        error.intent, error.payload = cause.intent, cause.payload
    return error


def attempt_of_grant(own: Attempt | None, of_client: Attempt | None) -> Attempt | None:
    """Chooses the attempt that a new grant belongs to.

    The grant's own options come first, then the attempt in the context, then the client's default.

    If the choice names an attempt that runs in this process, the grant joins that attempt, even
    from a thread that did not inherit the context.
    """
    ambient = _ambient.get()
    given = own if ambient else own or of_client
    if given is None:
        return ambient
    if ambient and ambient.key == given.key:
        if not ambient._has_ended:
            return ambient
        # Only a Temporal activity that completes asynchronously may take grants after its function
        # has returned. In all other cases, keep the attempt that has ended, so that its
        # `require_current` raises an error.
        if ambient._is_abandoned:
            given = ambient
        given.limit = ambient.limit
    return _running.get(given.key, given)


def given_attempt(task: object, number: object) -> Attempt | None:
    """Builds the `Attempt` for the options `task` and `attempt`, or None if both are absent."""
    require_both(task, number)
    return None if task is None else Attempt(task, number)


def require_both(task: object, number: object) -> None:
    if (task is None) != (number is None):
        raise UsageError(
            "task= and attempt= go together; give the job's id and its delivery count from 1, or "
            "neither if the job system does not count deliveries"
        )


def _is_outcome(error: BaseException | None) -> bool:
    """Whether the block ended with a result or an error, not by Ctrl-C, exit or cancellation."""
    return error is None or isinstance(error, Exception)
