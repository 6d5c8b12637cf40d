"""`ObjectStore`, and the reads and sweeps that need no grant."""

from __future__ import annotations

import io
import os
import pathlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import IO, Any

from .. import _native, _settings
from .._blocking import awaited, blocking
from .._calls import calls
from .._errors import ObjectNotFound, UsageError, translated
from .._per_process import PerProcess
from .._settings import Duration, Path, text, texts
from .._write import as_bytes
from .transfer import Start, absolute, call, destination


@dataclass(frozen=True)
class ObjectContent:
    """An object's bytes, and the scope's revision at the read, for `expected_revision`."""

    data: bytes = field(repr=False)
    revision: int


@dataclass(frozen=True)
class ObjectInfo:
    """An object's length and digest, and the epoch and revision of the write that stored it."""

    size: int
    sha256: str
    epoch: int
    revision: int


@dataclass(frozen=True)
class Listing:
    """A scope's objects by key, and its revision, at one moment."""

    objects: dict[str, ObjectInfo]
    revision: int


@dataclass(frozen=True)
class Swept:
    """How many contents a sweep removed, and how many it kept for readers or running writes."""

    removed: int
    removed_bytes: int
    kept: int


class ObjectStore:
    """A store at `s3://BUCKET/PREFIX`, `file:///FOLDER` or a `Path`. A folder must exist.

    `options` override the `AWS_*` environment variables. Each key is a variable's name, with or
    without `AWS_`.
    """

    def __init__(self, url: Path, options: Mapping[str, str] | None = None) -> None:
        is_path = isinstance(url, os.PathLike)
        self.url: str = pathlib.Path(url).absolute().as_uri() if is_path else text("url", url)
        self._options = dict(options or {})
        if not all(isinstance(it, str) for pair in self._options.items() for it in pair):
            raise UsageError('the names and values of options must be str, such as "true"')
        self._native = PerProcess(partial(_open_store, self.url, self._options))
        self._open()

    def reader(self, scope: str) -> ObjectReader:
        """Returns a reader that needs no grant and no cluster.

        If a write depends on what you read, use `Grant.objects` instead.
        """
        return ObjectReader(self, _settings.scope(scope))

    async def _sweep(self, scope: str | None = None, *, grace: Duration = "15m") -> Swept:
        """Frees space in one scope or in all. Replaced and deleted contents stay for `grace`."""
        grace_ms = int(_settings.seconds("grace", grace) * 1000)
        swept = await call(partial(self._open().sweep, scope, grace_ms), None)
        return Swept(swept["removed"], swept["removed_bytes"], swept["kept"])

    async def _intent_age(self, age: Duration | None = None) -> float:
        """Returns the lifetime of intents in seconds. With `age`, first sets it for all writers."""
        age_ms = None if age is None else int(_settings.seconds("age", age, 1, 3_653) * 1000)
        return float(await call(partial(self._open().intent_age, age_ms), None))

    intent_age, aintent_age = blocking(_intent_age), awaited(_intent_age)
    sweep, asweep = blocking(_sweep), awaited(_sweep)

    def __repr__(self) -> str:
        return f"<epochd.ObjectStore at {self.url}>"

    def __reduce__(self) -> tuple[object, ...]:
        return ObjectStore, (self.url, self._options)

    def _open(self) -> _native.Store:
        """Returns the native store. A forked child gets a new one, with its own connections."""
        return self._native.own()


def _open_store(url: str, options: Mapping[str, str]) -> _native.Store:
    with translated():
        return _native.Store(calls().runtime, url, [*options.items()])


class ObjectReader:
    """One scope's objects. Each method blocks, and has an async twin whose name begins with `a`."""

    def __init__(self, store: ObjectStore, scope: str) -> None:
        self._store, self._scope = store, scope

    async def _get(self, key: str, default: bytes | str | None = None) -> ObjectContent:
        """Reads an object into memory. Without `default`, a missing one raises `ObjectNotFound`."""
        content = io.BytesIO()
        try:
            revision = await self._download(key, content)
        except ObjectNotFound as missing:
            if default is None:
                raise
            return ObjectContent(as_bytes("default", default), missing.detail["revision"])
        return ObjectContent(content.getvalue(), revision)

    async def _download(self, key: str, target: Path | IO[bytes]) -> int:
        """Streams an object, and returns the scope's revision. A path is replaced atomically."""
        start = partial(self._store._open().get, self._scope, text("key", key))
        async with destination(target) as file:
            return int(await self._read(start, file))

    async def _get_many(self, keys: Iterable[str]) -> dict[str, ObjectContent]:
        """Reads objects of one revision into memory. A missing one raises `ObjectNotFound`."""
        names = [*dict.fromkeys(texts("key", keys))]
        start = partial(self._store._open().get_many, self._scope, names)
        taken: list[bytes] = []
        revision, sizes = await self._read(start, taken, is_bulk=True)
        joined = io.BytesIO(taken.pop())
        return {key: ObjectContent(joined.read(size), revision) for key, size in zip(names, sizes)}

    async def _download_folder(self, prefix: str, folder: Path) -> int:
        """Saves each object `prefix/PATH` as `folder/PATH`, and returns the scope's revision.

        All objects come from one revision. No file is replaced before all have arrived. If there is
        no object under `prefix`, this raises `ObjectNotFound`.
        """
        arguments = self._scope, text("prefix", prefix), absolute("folder", folder)
        start = partial(self._store._open().get_folder, *arguments)
        return int(await self._read(start, is_bulk=True))

    async def _list(self, prefix: str = "") -> Listing:
        """The objects whose keys begin with `prefix`."""
        start = partial(self._store._open().list, self._scope, text("prefix", prefix))
        revision, found = await self._read(start)
        objects = {
            key: ObjectInfo(it["size"], it["sha256"], it["data"]["epoch"], it["revision"])
            for key, it in found.items()
        }
        return Listing(objects, revision)

    get, aget = blocking(_get), awaited(_get)
    download, adownload = blocking(_download), awaited(_download)
    get_many, aget_many = blocking(_get_many), awaited(_get_many)
    download_folder, adownload_folder = blocking(_download_folder), awaited(_download_folder)
    list, alist = blocking(_list), awaited(_list)

    async def _read(self, start: Start, sink: object = None, is_bulk: bool = False) -> Any:
        return await call(start, None, sink=sink, is_bulk=is_bulk)
