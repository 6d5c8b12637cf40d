"""Signs each try of a call or a barrier, and decides what follows a refusal."""

from __future__ import annotations

import time
from typing import Union

from .._calls import awaitable
from .._errors import (
    CallInDoubt,
    CallInFlight,
    Error,
    GrantLost,
    IntentReused,
    NotForwarded,
    upgrade_step,
)
from .._intents import task_intent
from .._lease import Lease

#: How long an earlier call is awaited by default. This is long enough for that call to use up a
#: gateway route's default `timeout`, and for the gateway to record the call's outcome.
WAIT_SECONDS = 65
_PAUSE_SECONDS = 0.25
#: The shortest time-out of one try of a barrier. It is longer than the gateway's default `wait`.
_TRY_SECONDS_MIN = 5
#: An expected revision that never matches. JSON parsers that use doubles still read it exactly.
_REVISION_UNREACHABLE = 2**53 - 1
#: The end of each refusal that only a name for the write can overcome.
NAME_EACH_WRITE = upgrade_step("Name each write through a gateway")

Fields = dict[str, Union[str, int]]


class Tries:
    """The tries of one call. For `wait` seconds, they outlast an earlier call that is in flight."""

    _awaited: tuple[type[Error], ...] = (CallInFlight,)

    def __init__(self, lease: Lease, wait: float) -> None:
        self.lease = lease
        self._deadline = time.monotonic() + wait
        self._sent_epoch = 0

    @property
    def may_write(self) -> bool:
        return self.lease.loss() is None and self.lease.gateway_calls.failure is None

    def fields(self, method: str, url: str) -> Fields:
        """Returns the next try's fields, named without their prefix `Epoch-` or `epochd/`."""
        # Read the epoch first: if the step follows in between, `follow` must not await a third one.
        _, self._sent_epoch = self.lease.rank()
        certificate = self.lease.certificate()
        fields: Fields = {"certificate": certificate}
        if proof := self.lease.proof(method, url, certificate):
            fields["proof"] = proof
        if self.lease.task is not None:
            # The gateway gives an unnamed write the step's name, and refuses it under another task.
            names_write = self.lease.is_step and not self.lease.has_unstable_task
            fields["step" if names_write else "task"] = task_intent(self.lease, "")
        if not self.may_write:
            # The call is still sent, because only the gateway knows whether it is a write, and
            # whether its intent took effect earlier. But a gateway that has not seen the successor
            # yet would forward a write. An expected revision that the scope cannot have forces a
            # refusal.
            fields["expected-revision"] = _REVISION_UNREACHABLE
        return fields

    def overcome(self, refusal: Error) -> None:
        """Returns when the next try may be sent. Raises if `refusal` is final."""
        if not (_may_follow(refusal) and self.lease.follow(self._sent_epoch).result()):
            self._require_awaited(refusal)
            time.sleep(_PAUSE_SECONDS)

    async def overcome_async(self, refusal: Error) -> None:
        import anyio

        if _may_follow(refusal):
            following = self.lease.follow(self._sent_epoch)
            await awaitable(following)
            if following.result():
                return
        self._require_awaited(refusal)
        await anyio.sleep(_PAUSE_SECONDS)

    def error_for(self, refusal: Error) -> Error:
        """Records a refusal on the lease, and returns the error to raise.

        The block's earlier failure, or else its loss, takes the place of an ordinary refusal.
        """
        calls = self.lease.gateway_calls
        if isinstance(refusal, GrantLost):
            self.lease.lose(refusal)
        elif isinstance(refusal, CallInDoubt):
            # The first doubt replaces any other failure, because it may need an operator.
            if not isinstance(calls.failure, CallInDoubt):
                calls.failure = refusal
        elif calls.failure is not None:
            return calls.failure
        elif (loss := self.lease.loss()) is not None:
            return type(loss)(loss.args[0], {**loss.detail, "gateway": refusal.detail["gateway"]})
        elif _lacks_name(refusal):
            calls.failure = refusal
        return refusal

    def _require_awaited(self, refusal: Error) -> None:
        error = self.error_for(refusal)
        is_awaited = error is refusal and isinstance(error, self._awaited)
        if not is_awaited or time.monotonic() >= self._deadline:
            raise error


class BarrierTries(Tries):
    """The tries of a barrier, which also outlast a gateway that cannot serve."""

    _awaited = (CallInFlight, NotForwarded)

    def timeout(self) -> float:
        """Returns the seconds that the next try may take."""
        return max(self._deadline - time.monotonic(), _TRY_SECONDS_MIN)

    def _require_awaited(self, refusal: Error) -> None:
        super()._require_awaited(refusal)
        # Report progress, so that a wait for the previous holder's call does not hit `stall_limit`.
        self.lease.progress()


def _may_follow(refusal: Error) -> bool:
    """A step's epoch also ends when a step beside it is retried. The cluster knows which."""
    return refusal.reason == "EPOCH_SUPERSEDED"


def _lacks_name(refusal: Error) -> bool:
    is_second_of_step = isinstance(refusal, IntentReused) and NAME_EACH_WRITE in str(refusal)
    return is_second_of_step or refusal.reason == "INTENT_REQUIRED"
