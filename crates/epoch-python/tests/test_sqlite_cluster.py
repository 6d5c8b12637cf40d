"""Tests that a SQLite file belongs to one cluster.

The crate `epoch-guard` tests the SQL that Rust and Python share.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing

import pytest
from databases import SQLITE, Database, done, entered
from support import in_event_loop

import epochd
from epochd.testing import Cluster

UPGRADE_STEP = """(upgrade step "Name a SQLite file's cluster" in the changelog of 0.3.0)"""


@pytest.fixture(scope="module")
def younger_endpoints() -> Iterator[list[str]]:
    with Cluster(redirect=False) as cluster:
        yield cluster.endpoints


@pytest.fixture
def stranger(younger_endpoints: list[str]) -> Iterator[epochd.Client]:
    with epochd.connect(younger_endpoints, barriers=[]) as connected:
        yield connected


@pytest.mark.parametrize("database", SQLITE, indirect=True)
@in_event_loop
async def test_a_younger_cluster_is_refused_and_the_holder_goes_on(
    client: epochd.Client, stranger: epochd.Client, database: Database, scope: str
) -> None:
    async with database.connect() as db, client.grant(scope, barriers=[db.connection]) as own:
        fence = database.fence(scope)
        async with stranger.grant(scope) as g:
            with pytest.raises(epochd.Refused, match="--replace-pin") as barrier:
                await done(g.advance(db.connection))
            with pytest.raises(epochd.Refused) as write:
                async with entered(g.transaction(db.connection)):
                    pytest.fail("the block has begun")
        for refused in (barrier.value, write.value):
            assert (type(refused), refused.reason) == (epochd.Refused, "WRONG_CLUSTER")
            assert refused.recorded
        assert database.fence(scope) == fence
        async with entered(own.transaction(db.connection)) as admission:
            assert admission.revision == 1


def test_a_file_without_a_name_takes_only_the_cluster_of_its_fences(
    client: epochd.Client, stranger: epochd.Client, scope: str
) -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        epochd.sqlite.install(db)
        with client.grant(scope, barriers=[db]):
            named = db.execute("SELECT cluster FROM epoch_cluster").fetchall()
        # Version 0.2.0 stores no such table.
        db.execute("DROP TABLE epoch_cluster")
        with (
            pytest.raises(epochd.Refused, match="names no cluster") as refused,
            stranger.grant(scope, barriers=[db]),
        ):
            pytest.fail("the block has begun")
        assert str(refused.value).endswith(UPGRADE_STEP)
        with client.grant(scope, barriers=[db]):
            assert db.execute("SELECT cluster FROM epoch_cluster").fetchall() == named
