"""Reads and writes a scope's objects under its grant."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import IO, Any

from .. import _native
from .._blocking import awaited, blocking, result
from .._calls import log
from .._errors import Error, GrantLost, Refused, Superseded, Unavailable, UsageError
from .._intents import require_stable
from .._lease import Lease
from .._settings import Duration, Path, text
from .._verify import verified
from .._write import Admission, Write, as_bytes
from .store import ObjectReader, ObjectStore, Swept
from .transfer import Chunks, Start, absolute, call, chunks_of, size_of

#: No scope reaches this revision, so a write that expects it is never admitted.
_NO_REVISION = 2**64 - 1
#: A function that prepares a native write from a certificate and an expected revision.
_StartWrite = Callable[[_native.Certificate, "int | None"], Start]


class Objects(ObjectReader):
    """A scope's objects, as `Grant.objects` returns them. The first read raises the barrier.

    Ctrl-C or a cancellation stops a running call. So do the grant's loss and the end of its block,
    and the call then raises `GrantLost`. A stopped write stores all of its contents or nothing.
    Each transferred chunk counts as progress for a `stall_limit`.

    A write whose outcome is unknown raises `CallInDoubt`: retry it with the same `intent`. A store
    that does not answer raises `Unavailable`, and a store that ignores conditional writes raises
    `NotReady`.
    """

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
        """Stores all of `content` or nothing. A `str` is text; name a file by a `Path`.

        A `Path` or a binary file is streamed. A seekable file must be at its start.
        """
        write = Write(self._scope, intent, None, expected_revision)
        return await self._write(write, [key], _readings(content), size_of(content))

    async def _put_many(
        self,
        contents: Mapping[str, bytes | str | os.PathLike[str]]
        | Iterable[tuple[str, bytes | str | os.PathLike[str]]],
        *,
        intent: str | None = None,
        expected_revision: int | None = None,
    ) -> Admission:
        """Stores many objects in one write: all or none. A `str` is text; a `Path` is a file.

        An open file or an invalid key raises `UsageError`.
        """
        write = Write(self._scope, intent, None, expected_revision)
        pairs = contents.items() if isinstance(contents, Mapping) else contents
        in_memory, files = _by_kind(pairs)
        what = f"{len(in_memory) + len(files)} objects"
        return await self._write_batch(write, what, (in_memory, files, []))

    async def _put_folder(
        self,
        prefix: str,
        folder: Path,
        *,
        follow_symlinks: bool = False,
        intent: str | None = None,
        expected_revision: int | None = None,
    ) -> Admission:
        """Stores each file below `folder` as `prefix/PATH`, in one write: all or none.

        A symbolic link raises `UsageError`, unless `follow_symlinks` is set.
        """
        write = Write(self._scope, intent, None, expected_revision)
        path = absolute("folder", folder)
        part = text("prefix", prefix), path, bool(follow_symlinks)
        return await self._write_batch(write, repr(path), ([], [], [part]))

    async def _delete(
        self, *keys: str, intent: str | None = None, expected_revision: int | None = None
    ) -> Admission:
        """Deletes objects in one write. A missing key is no error, unless it names a folder."""
        return await self._write(Write(self._scope, intent, None, expected_revision), keys)

    async def _advance(self) -> bool:
        """Raises the fence, so that no earlier holder writes again. Returns whether it rose."""

        async def send(certificate: _native.Certificate) -> Any:
            start = partial(self._store._open().advance, certificate)
            return await call(start, None if self._lease.loss() else self._lease)

        with self._held():
            has_risen = await self._following(send)
        if self._store not in self._lease.barriers:
            self._lease.barriers.append(self._store)
        return bool(has_risen)

    async def _sweep(self, *, grace: Duration = "15m") -> Swept:
        """Frees space in this scope. Replaced and deleted contents stay for `grace`."""
        return await self._store._sweep(self._scope, grace=grace)

    put, aput = blocking(_put), awaited(_put)
    put_many, aput_many = blocking(_put_many), awaited(_put_many)
    put_folder, aput_folder = blocking(_put_folder), awaited(_put_folder)
    delete, adelete = blocking(_delete), awaited(_delete)
    advance, aadvance = blocking(_advance), awaited(_advance)
    sweep, asweep = blocking(_sweep), awaited(_sweep)

    async def _read(self, start: Start, sink: object = None, is_bulk: bool = False) -> Any:
        self._lease.check()
        if self._store not in self._lease.barriers:
            await self._advance()
        with self._held():
            return await call(start, self._lease, sink=sink, is_bulk=is_bulk)

    async def _write(
        self,
        write: Write,
        keys: Sequence[str],
        sources: Iterator[Chunks] | None = None,
        size: int | None = None,
    ) -> Admission:
        keys = [text("key", key) for key in keys]

        def start(certificate: _native.Certificate, expected: int | None) -> Start:
            arguments = certificate, size, keys, write.intent, expected
            return partial(self._store._open().write, *arguments)

        return await self._admit(write, str(keys), start, sources)

    async def _write_batch(self, write: Write, what: str, parts: Any) -> Admission:
        def start(certificate: _native.Certificate, expected: int | None) -> Start:
            return partial(self._store._open().put_many, certificate, parts, write.intent, expected)

        return await self._admit(write, what, start, is_bulk=True)

    async def _admit(
        self,
        write: Write,
        what: str,
        start: _StartWrite,
        sources: Iterator[Chunks] | None = None,
        is_bulk: bool = False,
    ) -> Admission:
        async def send(certificate: _native.Certificate) -> Any:
            # A lost grant's write is still sent, with a revision that cannot match. It stores
            # nothing, but the store reports whether its intent took effect earlier.
            lease = None if self._lease.loss() else self._lease
            expected = write.expected_revision if lease else _NO_REVISION
            source = None if sources is None else next(sources)
            return await call(start(certificate, expected), lease, source, is_bulk=is_bulk)

        require_stable(self._lease, write.intent)
        try:
            with self._held(write.intent):
                accepted = await self._following(send)
        except GrantLost:
            # Log the dropped write, because the caller may be a thread or task whose result nobody
            # checks.
            if self._lease.real_loss() is None:
                log.warning("the block of %r ended before its write of %s", self._scope, what)
            raise
        return Admission(accepted["replayed"], accepted["revision"])

    async def _following(self, send: Callable[[_native.Certificate], Awaitable[Any]]) -> Any:
        """Calls the store. If a step beside this one has raised the epoch, follows and repeats."""
        while True:
            certificate = await verified(self._lease, result)
            try:
                return await send(certificate)
            except Superseded:
                if not await result(self._lease.follow(certificate.fence()[1])):
                    raise

    @contextmanager
    def _held(self, intent: str | None = None) -> Iterator[None]:
        """Raises `GrantLost` if the grant is lost, even if the block succeeded.

        A `GrantLost` from the store is passed on unchanged. Any other epochd error is passed on
        only while the grant is still held.
        """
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


def _readings(content: Any) -> Iterator[Chunks]:
    """Yields the chunks of `content` once for each try of its write."""
    while True:
        yield chunks_of(content)
        if hasattr(content, "read"):
            if not hasattr(content, "seekable") or not content.seekable():
                raise Unavailable(
                    "the run has moved to a new epoch during this write, which stored nothing, and "
                    "its stream cannot be read twice; repeat the write with a new stream"
                )
            content.seek(0)


def _by_kind(pairs: object) -> tuple[list[tuple[str, bytes]], list[tuple[str, str]]]:
    """Splits `pairs` into the keys with in-memory contents and the keys with file paths."""
    usage = "give a dict of keys and contents, or such pairs; for a folder, call put_folder"
    if not isinstance(pairs, Iterable) or isinstance(pairs, (str, bytes)):
        raise UsageError(f"contents is a {type(pairs).__name__}; {usage}")
    in_memory, files = [], []
    for pair in pairs:
        if not isinstance(pair, (tuple, list)) or len(pair) != 2:
            raise UsageError(f"contents has a {type(pair).__name__} that is no pair; {usage}")
        key, content = text("key", pair[0]), pair[1]
        if isinstance(content, os.PathLike):
            files.append((key, absolute("content", content)))
        elif hasattr(content, "read"):
            raise UsageError(f"the content of {key!r} is an open file; give its Path, or its bytes")
        else:
            with suppress(TypeError):
                content = content if isinstance(content, bytes) else memoryview(content)
            in_memory.append((key, as_bytes(f"the content of {key!r}", content)))
    return in_memory, files
