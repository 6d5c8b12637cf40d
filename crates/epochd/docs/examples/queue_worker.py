"""A worker of any queue that counts its deliveries, such as SQS."""

from collections.abc import Callable

import epochd


def handle(id: str, deliveries: int, work: Callable[[], None], ack: Callable[[], None]) -> None:
    # Let AttemptReplaced pass: if the count has gone back, the queue still waits for this delivery.
    with epochd.attempt(f"mail-queue/{id}", deliveries):
        work()  # each grant that it takes belongs to this attempt
    ack()
