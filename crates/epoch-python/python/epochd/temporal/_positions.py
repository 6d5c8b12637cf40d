"""Numbers the steps of one `workflow_grant` block, and tracks which of them are over.

This module runs in workflow code. The npm package's `workflow/positions.ts` is its twin.
"""

from __future__ import annotations

from ._wire import Position

#: Positions follow the workflow's time, so a reset run's exceed those of the run that it replaces.
_POSITIONS_PER_MS = 1000
#: After this many overlapping steps, `beside_from` moves up. The cluster tracks only 4,096 steps
#: from there on, but each move costs the pending steps an epoch.
_OVERLAPS_MAX = 1024


class Positions:
    def __init__(self) -> None:
        self._last = 0
        self._beside_from = 0
        self._overlaps = 0
        self._pending: set[int] = set()
        #: The steps that may still have a running attempt, until a step has reported them.
        self._given_up: list[int] = []

    @property
    def needs_fence(self) -> bool:
        """Whether a step that was given up may still share its epoch with a pending one."""
        return bool(self._given_up and self._pending)

    def begin(self, now_ms: int) -> Position:
        # A lost workflow task is repeated at a later time, and its local activity may still run.
        # With the same position, the repetition ends that one, although others run beside it.
        earliest = 0 if self._pending else now_ms * _POSITIONS_PER_MS
        step = self._last = max(self._last + 1, earliest)
        if not self._pending or self._overlaps >= _OVERLAPS_MAX:
            self._beside_from = min(self._pending, default=step)
            self._given_up = [each for each in self._given_up if each >= self._beside_from]
            self._overlaps = 0
        self._overlaps += 1
        self._pending.add(step)
        return Position(step=step, beside_from=self._beside_from, given_up=[*self._given_up])

    def succeed(self, position: Position, *, is_local: bool = False) -> None:
        if is_local:
            # It has no attempt number, so an earlier attempt that resumed late would win.
            self.give_up(position)
        self._pending.discard(position["step"])
        self._given_up = [each for each in self._given_up if each not in position["given_up"]]

    def give_up(self, position: Position) -> None:
        if position["step"] in self._pending:
            self._pending.remove(position["step"])
            self._given_up.append(position["step"])

    def reset(self) -> None:
        """Makes the next step end all earlier ones, also those that only the replaced run knows."""
        self._pending.clear()
