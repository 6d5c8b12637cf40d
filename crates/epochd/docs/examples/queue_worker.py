"""A worker of any queue that counts its deliveries, such as SQS."""

from collections.abc import Callable

import epochd


def handle(id: str, deliveries: int, work: Callable[[], None], ack: Callable[[], None]) -> None:
    try:
        with epochd.attempt(f"mail-queue/{id}", deliveries):
            work()  # each grant that it takes belongs to this attempt
    except epochd.AttemptReplaced:
        return  # a newer attempt owns the message: neither delete nor release it
    ack()
