"""The fence's table and its rule, for any SQL database."""

import json

from certificate import Claims

TABLE = """
CREATE TABLE IF NOT EXISTS fence (
    scope TEXT PRIMARY KEY,
    incarnation TEXT NOT NULL,
    epoch BIGINT NOT NULL,
    owner TEXT NOT NULL
)"""


class Refused(Exception):
    """The worker has been replaced: it must stop, and must not retry."""


def fence_of(claims: Claims) -> Claims:
    """Builds the fence's row from verified claims.

    The row's `owner` distinguishes two grants that have the same epoch.
    """
    fence = claims["fence"]
    names = ("group", "term", "leader", "index", "offset", "grant")
    owner = json.dumps([claims.get("sub"), *(fence.get(name) for name in names)])
    return {name: fence[name] for name in ("scope", "incarnation", "epoch")} | {"owner": owner}


def compare(new: Claims, incarnation: str, epoch: int, owner: str) -> None:
    """Raises Refused unless `new` is above the stored row, or is the same grant."""
    if new["incarnation"] < incarnation:
        raise Refused("INCARNATION_VOID")
    if new["incarnation"] == incarnation and new["epoch"] < epoch:
        raise Refused("EPOCH_SUPERSEDED")
    if new["incarnation"] == incarnation and new["epoch"] == epoch and new["owner"] != owner:
        raise Refused("EPOCH_FORKED")


def require_holder(claims: Claims) -> None:
    """Refuses a certificate that names no holder.

    A revoke returns such a certificate. It may raise a fence, but must not allow a write.
    """
    if "sub" not in claims:
        raise Refused("CERTIFICATE_INVALID")
