"""A scope's objects, for its holder."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import IO, Any

from .._calls import log
from .._errors import Error, GrantLost, Refused
from .._lease import Lease
from .._settings import Duration, text
from .._verify import verified
from .._write import Admission, Write
from .steps import awaited, blocking, result
from .store import ObjectReader, ObjectStore, Swept
from .transfer import Chunks, Start, call, chunks_of, size_of

#: No scope reaches this revision, so a write that expects it is never admitted.
_NO_REVISION = 2**64 - 1


class Objects(ObjectReader):
    """What `Grant.objects` returns. The grant's first read raises the barrier."""

    def __init__(self, store: ObjectStore, lease: Lease) -> None:
        super().__init__(store, lease.arguments.scope)
        self._lease = lease

    async def _put(
        self,
        key: str,
        content: bytes | str | os.PathLike[str] | IO[bytes],
        *,
        intent: str | None = None,
        expected_revision: int | None = None,
    ) -> Admission:
        """Stores all of `content` or nothing. A `str` is text; name a file by a `Path`."""
        write = Write(self._scope, intent, None, expected_revision)
        return await self._write(write, [key], chunks_of(content), size_of(content))

    async def _delete(
        self, *keys: str, intent: str | None = None, expected_revision: int | None = None
    ) -> Admission:
        """Deletes objects in one write. A missing key is no error."""
        return await self._write(Write(self._scope, intent, None, expected_revision), keys)

    async def _advance(self) -> bool:
        """The barrier. Returns whether the fence rose."""
        with self._held():
            start = partial(self._store._open().advance, await verified(self._lease, result))
            has_risen = await call(start, None if self._lease.loss() else self._lease)
        if self._store not in self._lease.barriers:
            self._lease.barriers.append(self._store)
        return bool(has_risen)

    async def _sweep(self, *, grace: Duration = "15m") -> Swept:
        """As `ObjectStore.sweep`, for this scope."""
        return await self._store._sweep(self._scope, grace=grace)

    put, aput = blocking(_put), awaited(_put)
    delete, adelete = blocking(_delete), awaited(_delete)
    advance, aadvance = blocking(_advance), awaited(_advance)
    sweep, asweep = blocking(_sweep), awaited(_sweep)

    async def _read(self, start: Start, sink: object = None) -> Any:
        self._lease.check()
        if self._store not in self._lease.barriers:
            await self._advance()
        with self._held():
            return await call(start, self._lease, sink=sink)

    async def _write(
        self,
        write: Write,
        keys: Sequence[str],
        source: Chunks | None = None,
        size: int | None = None,
    ) -> Admission:
        keys = [text("key", key) for key in keys]
        try:
            with self._held(write.intent):
                certificate = await verified(self._lease, result)
                # A lost grant stores nothing, but only the store knows if its intent took effect.
                lease = None if self._lease.loss() else self._lease
                expected = write.expected_revision if lease else _NO_REVISION
                arguments = certificate, size, keys, write.intent, expected
                accepted = await call(partial(self._store._open().write, *arguments), lease, source)
        except GrantLost:
            # The caller may be a thread or task whose result nobody looks at.
            if self._lease.real_loss() is None:
                log.warning("the block of %r ended before its write of %s", self._scope, keys)
            raise
        return Admission(accepted["replayed"], accepted["revision"])

    @contextmanager
    def _held(self, intent: str | None = None) -> Iterator[None]:
        """The store's refusal of the grant comes first, then a loss, then any other error."""
        try:
            yield
        except Error as error:
            if isinstance(error, Refused):
                error.intent = intent
                if isinstance(error, GrantLost):
                    self._lease.lose(error)
            if not isinstance(error, GrantLost) and (loss := self._lease.loss()):
                raise loss from None
            raise
        self._lease.check()
