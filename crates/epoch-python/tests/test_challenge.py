"""Tests that a holder must prove its grant is current if the database may have lost fences."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest
from databases import Database, done, entered
from support import former_grant, in_event_loop, revoke
from test_postgres import install

import epochd


@pytest.fixture
def copy_url(admin: psycopg.Connection[Any], empty_url: str) -> str:
    """Copies a guarded database, and returns the copy's URL.

    The guard in the copy cannot know which fences it lacks.
    """
    install(empty_url)
    name = empty_url.rpartition("/")[2]
    admin.execute(f"CREATE DATABASE {name}_copy TEMPLATE {name}".encode())
    return f"{empty_url}_copy"


@in_event_loop
async def test_in_a_copy_holders_write_on_and_former_ones_do_not(
    client: epochd.Client, copy_url: str, scope: str
) -> None:
    with psycopg.connect(copy_url, autocommit=True) as reader:
        for driver in ("psycopg2", "asyncpg", "sqlalchemy-psycopg-session"):
            database = Database(
                driver, copy_url, lambda sql: reader.execute(sql.encode()).fetchall()
            )
            mine = f"{scope}/{driver}"
            old = former_grant(client, mine)
            async with database.connect() as db, client.grant(mine) as g:
                # The scope has no fence in this database, so only the challenge can refuse the old
                # grant.
                with pytest.raises(epochd.GrantLost):
                    await done(old.advance(db.connection))
                assert database.fence(mine) == []
                ask = "SELECT epoch_guard.challenge(%s, %s) IS NOT NULL"
                assert reader.execute(ask, [g.certificate, mine]).fetchone() == (True,)
                async with entered(g.transaction(db.connection)):
                    pass
                assert reader.execute(ask, [g.certificate, mine]).fetchone() == (False,)
                with pytest.raises(epochd.Superseded) as refused:
                    await done(old.advance(db.connection))
                assert refused.value.recorded
        with pytest.raises(epochd.GrantLost), client.grant(scope) as g:
            revoke(g)
            g.advance(reader)
        assert database.fence(scope) == []
