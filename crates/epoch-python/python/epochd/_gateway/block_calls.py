"""What a grant's block remembers of its calls to gateways."""

from __future__ import annotations

from .._errors import Error


class BlockCalls:
    """The state of one block's gateway calls. All views that are bound to the block share it."""

    def __init__(self) -> None:
        #: The error that the block must end with, even if an SDK or a framework catches it. Once it
        #: is set, the gateway refuses the block's writes.
        self.failure: Error | None = None
        #: The names of the tools whose calls have no answer yet, keyed by intent id.
        self.unanswered: dict[str, str] = {}
