"""Records: one small value for each scope, which only its current grant can write."""

from __future__ import annotations

import base64
import functools
import math
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from . import _native, _settings
from ._answers import json_answer, time_of
from ._arguments import RecordWrite
from ._blocking import awaited, blocking
from ._cluster import Cluster
from ._errors import Error, GrantLost, Refused, UsageError
from ._intents import require_stable
from ._lease import Lease
from ._settings import Duration
from ._write import as_bytes, intent_id

_VALUE_BYTES_MAX = 4096
_TTL_DAYS_MAX = 365


@dataclass(frozen=True)
class Record:
    """A scope's record. It outlives the grant that wrote it: the next holder reads it."""

    #: The stored bytes, or None if there is no record.
    value: bytes | None
    #: The record's revision, or 0 if there is no record.
    revision: int
    #: The epoch of the grant that wrote the record.
    epoch: int | None
    #: When the record expires, if it was written with a `ttl`.
    expires: datetime | None

    @property
    def text(self) -> str | None:
        """The value, read as UTF-8."""
        return None if self.value is None else self.value.decode()

    def __bool__(self) -> bool:
        """Whether there is a record."""
        return self.value is not None


@dataclass(frozen=True)
class RecordInfo:
    """A record in a list, without its value."""

    scope: str
    revision: int
    epoch: int
    #: The value's length in bytes.
    size: int
    written: datetime
    expires: datetime | None
    #: The principal whose limit on records this record counts against.
    principal: str | None


@dataclass(frozen=True)
class RecordChange:
    """The result of writing or deleting a record."""

    revision: int
    #: Whether the intent had taken effect before. `revision` is then that of the earlier write.
    replayed: bool
    #: Whether a delete found a value.
    deleted: bool = False


class ClientRecords:
    """The methods of `Client` that read records. They need no grant."""

    def _open_cluster(self) -> Cluster:
        raise NotImplementedError

    async def _get_record(self, scope: str) -> Record:
        """Reads a scope's record."""
        return await _read(self._open_cluster(), _settings.scope(scope))

    async def _list_records(self, prefix: str = "") -> list[RecordInfo]:
        """All records whose scopes begin with `prefix`, in byte order and without their values."""
        prefix = _settings.text("prefix", prefix)
        native = self._open_cluster().native
        answer = await json_answer(functools.partial(_native.list_records, native, prefix))
        return [_info(record) for record in answer["records"]]

    get_record, aget_record = blocking(_get_record), awaited(_get_record)
    list_records, alist_records = blocking(_list_records), awaited(_list_records)


class GrantRecords:
    """The methods of `Grant` for its scope's record."""

    _lease: Lease

    async def _get_record(self) -> Record:
        """Reads the scope's record, such as an earlier holder's checkpoint."""
        return await _read(self._lease.cluster, self._lease.arguments.scope)

    async def _put_record(
        self,
        value: bytes | str,
        *,
        ttl: Duration | None = None,
        intent: str | None = None,
        expected_revision: int | None = None,
    ) -> RecordChange:
        """Writes the scope's record, at most 4 KiB. The cluster checks the grant in the same step.

        With a `ttl`, the record expires that long after this write, but never while a grant holds
        the scope. `intent` names the change, so that a repeat changes nothing, even from a later
        holder. `expected_revision` is the revision that the record must be at; 0 for no record.
        """
        ttl_ms = None
        if ttl is not None:
            ttl_ms = math.ceil(1000 * _settings.seconds("ttl", ttl, 1, days_max=_TTL_DAYS_MAX))
        write = RecordWrite(as_bytes("value", value), ttl_ms, intent, expected_revision)
        return await _write(self._lease, write)

    async def _delete_record(
        self, *, intent: str | None = None, expected_revision: int | None = None
    ) -> RecordChange:
        """Deletes the scope's record. The options are those of `put_record`."""
        return await _write(self._lease, RecordWrite(None, None, intent, expected_revision))

    get_record, aget_record = blocking(_get_record), awaited(_get_record)
    put_record, aput_record = blocking(_put_record), awaited(_put_record)
    delete_record, adelete_record = blocking(_delete_record), awaited(_delete_record)


async def _read(cluster: Cluster, scope: str) -> Record:
    answer = await json_answer(functools.partial(_native.get_record, cluster.native, scope))
    value = base64.urlsafe_b64decode(answer["value"] + "==") if "value" in answer else None
    return Record(value, answer["revision"], answer.get("epoch"), _expiry(answer))


async def _write(lease: Lease, write: RecordWrite) -> RecordChange:
    """Writes the record.

    A `GrantLost` from the cluster is passed on. Any other epochd error is replaced by
    `GrantLost` if the grant is known to be lost.
    """
    _require_valid(write)
    lease.check()
    require_stable(lease, write.intent)
    start = functools.partial(_native.write_record, lease.cluster.native, lease.native, write)
    try:
        return RecordChange(**await json_answer(start))
    except Error as error:
        if isinstance(error, Refused):
            error.intent = write.intent
            error.payload = write.value
        if isinstance(error, GrantLost):
            lease.explain(error)
            lease.lose(error)
        else:
            lease.reveal_loss()
        raise


def _require_valid(write: RecordWrite) -> None:
    if write.value is not None and len(write.value) > _VALUE_BYTES_MAX:
        raise UsageError(
            f"value has {len(write.value)} bytes, and a record at most {_VALUE_BYTES_MAX}; "
            "store it as an object or in a database"
        )
    if write.intent is not None:
        intent_id(write.intent)
    if write.expected_revision is not None:
        _settings.whole("expected_revision", write.expected_revision, 0, 2**53 - 1)


def _info(listed: dict[str, Any]) -> RecordInfo:
    return RecordInfo(
        scope=listed["scope"],
        revision=listed["revision"],
        epoch=listed["epoch"],
        size=listed["size"],
        written=time_of(listed["written_ms"]),
        expires=_expiry(listed),
        principal=listed.get("principal"),
    )


def _expiry(record: dict[str, Any]) -> datetime | None:
    return time_of(record["expires_ms"]) if "expires_ms" in record else None
