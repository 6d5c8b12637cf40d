"""Tests that no driver and no command leaves a certificate in `pg_stat_statements`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

import psycopg
import pytest
from databases import POSTGRES, Database, done, entered
from servers import Server
from support import epochctl, former_grant, in_event_loop
from test_postgres import install

import epochd

SETTINGS = [
    "--set=shared_preload_libraries=pg_stat_statements",
    "--set=pg_stat_statements.track=all",
    "--set=pg_stat_statements.track_utility=on",
]


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with closing(Server("statistics", "--tcp", *SETTINGS)) as server:
        url = f"postgresql://test@127.0.0.1:{server.port}/postgres"
        install(url)
        with psycopg.connect(url) as db:
            db.execute("CREATE EXTENSION pg_stat_statements")
        yield url


@contextmanager
def keeping_no_certificate(url: str, *functions: str) -> Iterator[None]:
    """Checks the statements of the block, which must have called these functions of the guard."""
    with psycopg.connect(url, autocommit=True) as monitor:
        # The server keeps the text of a statement's first use only.
        monitor.execute("SELECT pg_stat_statements_reset()")
        yield
        kept = [text for (text,) in monitor.execute("SELECT query FROM pg_stat_statements")]
    assert all(any(f".{function}(" in text for text in kept) for function in functions)
    # Each certificate begins with these letters, which encode `{"`.
    assert [text for text in kept if "eyJ" in text] == []


@pytest.mark.parametrize("driver", POSTGRES)
@in_event_loop
async def test_no_drivers_statement_is_kept_with_its_certificate(
    client: epochd.Client, url: str, scope: str, driver: str
) -> None:
    old = former_grant(client, scope)
    with keeping_no_certificate(url, "admit", "record_refusal"):
        async with Database(driver, url, lambda _: []).connect() as db, client.grant(scope) as g:
            await done(g.advance(db.connection))
            for _ in range(2):
                await done(g.execute(db.connection, "SELECT 1", intent="one"))
            async with entered(db.begin()):
                await done(g.admit(db.connection))
            with pytest.raises(epochd.Superseded):
                await done(old.execute(db.connection, "SELECT 1"))


def test_no_commands_statement_is_kept_with_its_certificate(
    client: epochd.Client, url: str, scope: str
) -> None:
    with keeping_no_certificate(url, "reseed", "advance"), client.grant(scope) as g:
        epochctl("guard", "reseed", f"--database={url}", f"--prefix={scope}")
        epochctl("guard", "advance", f"--database={url}", f"--scope={scope}", g.certificate)
