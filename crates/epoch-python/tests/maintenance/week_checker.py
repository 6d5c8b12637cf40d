"""Checks the rows that a maintenance week has left against the workers' journal.

There is one function for each promise. Each returns a sentence for each violation.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from week_journal import ACKNOWLEDGED, CHALLENGED, DISCONNECTED, REFUSED, Attempt, Journal, Kind


@dataclass(frozen=True)
class Entry:
    id: str
    account: int
    #: The balance that the entry's transaction stored.
    number: int
    epoch: int


@dataclass(frozen=True)
class Rows:
    #: In the order of their numbers.
    entries: list[Entry]
    balances: dict[int, int]


def late_writes(journal: Journal, rows: Rows) -> list[str]:
    """No write may follow a write or an acknowledged barrier of a higher epoch."""
    found = []
    highest: dict[int, int] = {}
    for entry in rows.entries:
        if entry.epoch < highest.get(entry.account, 0):
            found.append(f"{entry} follows an entry of epoch {highest[entry.account]}")
        highest[entry.account] = max(entry.epoch, highest.get(entry.account, 0))

    stored = {entry.id for entry in rows.entries}
    barriers: dict[int, list[Attempt]] = {}
    for attempt in journal.attempts:
        if attempt.kind is Kind.BARRIER and attempt.outcome == ACKNOWLEDGED:
            barriers.setdefault(attempt.account, []).append(attempt)
    for attempt in journal.attempts:
        if attempt.id in stored and any(
            barrier.epoch > attempt.epoch and barrier.ended < attempt.started
            for barrier in barriers.get(attempt.account, [])
        ):
            found.append(f"{attempt} began after a successor's barrier, and is stored")
    return found


def bare_writes(journal: Journal, rows: Rows) -> list[str]:
    """No write without a certificate may pass."""
    stored = {entry.id for entry in rows.entries}
    return [
        f"{attempt} has passed"
        for attempt in journal.attempts
        if attempt.kind is Kind.BARE and (attempt.outcome == ACKNOWLEDGED or attempt.id in stored)
    ]


def lost_writes(journal: Journal, rows: Rows) -> list[str]:
    """Every acknowledged write is stored."""
    stored = {entry.id for entry in rows.entries}
    return [
        f"{attempt} is lost"
        for attempt in journal.attempts
        if attempt.kind is Kind.HELD
        and attempt.outcome == ACKNOWLEDGED
        and attempt.id not in stored
    ]


def lost_updates(rows: Rows) -> list[str]:
    """An account's entries are numbered from 1 to its balance, each number once."""
    found = []
    for account, balance in rows.balances.items():
        numbers = [entry.number for entry in rows.entries if entry.account == account]
        if numbers != list(range(1, balance + 1)):
            found.append(f"account {account} has the balance {balance}, and {len(numbers)} entries")
    return found


def failures(journal: Journal, outages: Collection[str]) -> set[tuple[str, str]]:
    """Returns the step and the cause of each failure that no takeover and no outage explains.

    `outages` are the steps that end all connections. From the first of them on, the guard may
    challenge a plain-SQL writer.
    """
    first_outage = min(attempt.ended for attempt in journal.attempts if attempt.step in outages)

    def is_explained(attempt: Attempt) -> bool:
        is_holder = attempt.kind in (Kind.BARRIER, Kind.HELD)
        is_revoked = (attempt.account, attempt.epoch) in journal.revoked
        if attempt.outcome == REFUSED:
            return is_revoked or not is_holder
        if attempt.outcome == DISCONNECTED:
            # A successor ends the connection of a replaced holder that waits for a table's lock.
            return attempt.step in outages or (is_revoked and is_holder)
        if attempt.outcome == CHALLENGED:
            return attempt.ended >= first_outage
        return attempt.outcome == ACKNOWLEDGED

    return {
        (attempt.step, f"{attempt.kind.value}: {attempt.outcome}")
        for attempt in journal.attempts
        if not is_explained(attempt)
    }
