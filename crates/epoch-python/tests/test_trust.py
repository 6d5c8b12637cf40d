"""Tests that writers carry on when the key that signed their certificate is retired."""

from __future__ import annotations

import base64
import json
import os
import sqlite3
from contextlib import closing
from typing import Any

import psycopg
from support import epochctl, until

import epochd


def retire_signer(grant: epochd.Grant) -> None:
    def keys(*flags: str) -> list[dict[str, Any]]:
        return list(epochctl(*flags, "key", "list")["keys"])

    kid = json.loads(base64.urlsafe_b64decode(grant.certificate.split(".")[0] + "=="))["kid"]
    node = next(key["node"] for key in keys() if key["kid"] == kid)
    epochctl("key", "rotate", "--node", str(node))
    until(lambda: any(key["state"] == "aging" for key in keys()))
    epochctl("key", "retire", "--", kid)
    # Ask every node, because a client may read the bundles from any.
    nodes = os.environ["EPOCHCTL_ENDPOINTS"].split(",")
    until(lambda: all(key["kid"] != kid for node in nodes for key in keys(f"--endpoints={node}")))


def test_a_holder_gets_a_fresh_certificate_when_its_key_is_retired(
    admin: psycopg.Connection[Any], client: epochd.Client, database_url: str, scope: str
) -> None:
    with (
        client.grant(scope) as g,
        client.grant(f"{scope}/file") as on_file,
        psycopg.connect(database_url) as db,
        closing(sqlite3.connect(":memory:")) as file,
    ):
        epochd.sqlite.install(file)
        first = g.certificate, on_file.certificate
        retire_signer(g)
        chain = json.dumps(epochctl("key", "bundle"))
        admin.execute("SELECT epoch_guard.import_bundles(%s)", [chain])
        with g.transaction(db) as admission, on_file.transaction(file) as other:
            assert (admission.revision, other.revision) == (1, 1)
        assert g.certificate != first[0] and on_file.certificate != first[1]


def test_a_transaction_commits_its_import_before_it_begins(
    admin: psycopg.Connection[Any], client: epochd.Client, database_url: str, scope: str
) -> None:
    admin.execute("UPDATE epoch_guard.config SET bundle = NULL, keys = '{}'")
    with client.grant(scope) as g, psycopg.connect(database_url) as db, g.transaction(db):
        row = admin.execute("SELECT keys <> '{}' FROM epoch_guard.config FOR UPDATE NOWAIT")
        assert row.fetchall() == [(True,)]
