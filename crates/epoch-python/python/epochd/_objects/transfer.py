"""Runs one native call to a store, and streams its content from or to a file."""

from __future__ import annotations

import io
import json
import os
import pathlib
from collections.abc import AsyncIterator, Callable, Generator
from contextlib import asynccontextmanager, suppress
from typing import Any

from .. import _native
from .._blocking import file_io, result
from .._calls import calls
from .._errors import Error, UsageError, translated
from .._lease import Lease
from .._reply import Reply
from .._session import RELEASE_SECONDS
from .._write import as_bytes

Chunks = Generator[bytes, None, None]
#: A function that starts a native call. Its argument is the ticket for the call's result.
Start = Callable[[int], _native.ObjectTransfer]


async def call(
    start: Start,
    lease: Lease | None,
    source: Chunks | None = None,
    sink: Any = None,
    is_bulk: bool = False,
) -> Any:
    """Runs a native call, and returns its result. An exception or the end of `lease` cancels it.

    In a bulk call, the native module moves the contents itself, and `turn` only reports progress.
    `sink` is then a list, which gets all bytes at the end.
    """

    async def turn(chunk: bytes) -> bool:
        if lease is not None:
            lease.check()
            lease.progress()
        ticket, taken = calls().expect()
        is_wanted = transfer.turn(chunk, ticket)
        await _first_of(taken, done, over)
        if lease is not None:
            lease.check()
        return is_wanted

    over = Reply() if lease is None else lease.state.over
    ticket, done = calls().expect()
    try:
        with translated():
            transfer = start(ticket)
    except Error:
        calls().runtime.post(ticket, 0)
        raise
    try:
        over.then(transfer.cancel)
        while source is not None and await turn(chunk := await file_io(next, source, b"")):
            if not chunk:
                break
        if is_bulk:
            while lease is not None and not done.done() and await turn(b""):
                pass
        else:
            while sink is not None and await turn(b"") and (chunk := transfer.take()):
                await file_io(_write_all, sink, chunk)
        await _first_of(done, over)
        if lease is not None and not done.done():
            lease.check()
        answer = json.loads(await result(done))
        if is_bulk and sink is not None:
            sink.append(transfer.take())
        return answer
    except BaseException as error:
        transfer.cancel()
        if not done.done() and not isinstance(error, GeneratorExit):
            # Wait briefly for the cancelled call to remove its partial upload, since the process
            # may be about to exit.
            calls().post(done.settle, int(RELEASE_SECONDS * 1000))
            await _first_of(done)
        raise
    finally:
        over.forget(transfer.cancel)
        if source is not None:
            # `close` raises ValueError if a thread is still reading. The file is then closed when
            # that read ends.
            with suppress(ValueError):
                source.close()


async def _first_of(*replies: Reply) -> None:
    first = Reply()
    try:
        for reply in replies:
            reply.then(first.settle)
        await result(first)
    finally:
        for reply in replies:
            reply.forget(first.settle)


def chunks_of(content: Any) -> Chunks:
    if isinstance(content, os.PathLike):
        with open(content, "rb") as file:
            yield from chunks_of(file)
        return
    if not hasattr(content, "read"):
        with suppress(TypeError):
            content = content if isinstance(content, bytes) else memoryview(content)
        content = io.BytesIO(as_bytes("content that is no Path or file", content))
    with suppress(AttributeError):
        # Refuse a file that is not at its start. Otherwise a retry with the same file object would
        # store only the unread rest.
        if content.seekable() and (position := content.tell()):
            raise UsageError(f"the file is at byte {position}; call seek(0) to store all of it")
    while (chunk := content.read(_native.CHUNK_BYTES)) != b"":
        if not isinstance(chunk, (bytes, bytearray)):
            raise UsageError(
                f'read() returned {type(chunk).__name__}; give a blocking file, opened with "rb"'
            )
        yield bytes(chunk)


def absolute(name: str, path: object) -> str:
    """Makes `path` absolute, since the working folder may change before another thread opens it."""
    if not isinstance(path, (str, os.PathLike)) or not os.fspath(path):
        raise UsageError(f"{name}={path!r} must be a path")
    return str(pathlib.Path(os.fsdecode(path)).absolute())


def size_of(content: Any) -> int:
    """Returns a file's length, or 0. It is only a hint for the part size of a very large upload."""
    with suppress(Exception):
        return os.stat(content if isinstance(content, os.PathLike) else content.fileno()).st_size
    return 0


def _write_all(file: Any, chunk: bytes) -> None:
    # Only an unbuffered file may write part of a chunk.
    while (count := file.write(chunk)) != len(chunk) and isinstance(file, io.RawIOBase):
        if not count:
            raise UsageError("the file takes no more bytes; give a blocking file")
        chunk = chunk[count:]
    if hasattr(count, "__await__"):
        raise UsageError("the file's write() is async; give a path or a blocking file")


@asynccontextmanager
async def destination(target: Any) -> AsyncIterator[Any]:
    """Yields the file to download into.

    For a path, that is a temporary file, which replaces the path only if the block succeeds. Its
    permissions are no wider than those of the file that it replaces.
    """
    if not isinstance(target, (str, os.PathLike)):
        if isinstance(target, io.TextIOBase) or not hasattr(target, "write"):
            raise UsageError('the target must be a path, or a file that is opened with "wb"')
        yield target
        if hasattr(target, "flush"):
            await file_io(target.flush)
        return
    path, exists = os.path.realpath(target), os.path.exists(target)
    if exists and not os.path.isfile(path):
        raise UsageError(f"{path!r} is no regular file; give a file's path, or an open file")
    mode = os.stat(path).st_mode & 0o777 if exists else 0o666
    draft = os.path.join(os.path.dirname(path), f".epochd-{os.urandom(8).hex()}")
    try:
        with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            yield file
            await file_io(file.flush)
            await file_io(os.fsync, file)
        await file_io(os.replace, draft, path)
    finally:
        with suppress(FileNotFoundError):
            os.unlink(draft)
