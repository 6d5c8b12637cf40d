"""Runs the cases of `tests/situations.txt`, as the Rust and TypeScript tests do.

That file explains the terms used here.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Any, Callable

import psycopg
import pytest
from databases import Connected, Database, done, entered
from support import IS_LONG, PATIENCE, TESTS, in_event_loop, revoke

import epochd
from epochd._drivers import diagnose

DRIVERS = ["psycopg"]
DRIVERS += ["psycopg-async", "psycopg2", "asyncpg", "sqlalchemy-psycopg-session"] if IS_LONG else []
TYPES: dict[str, Callable[[str], object]] = {
    "text": str,
    "bigint": int,
    "float8": float,
    "boolean": {"true": True, "false": False}.__getitem__,
}


def read_table() -> dict[str, list[str]]:
    """Returns each situation's expected results: its cells from the column `told` on."""
    lines = (TESTS.parents[2] / "tests/situations.txt").read_text(encoding="utf-8").splitlines()
    table: dict[str, list[str]] = {}
    for line in lines:
        if line.strip() and not line.startswith("#"):
            name, language, *cells = (cell.strip() for cell in line.split("|"))
            assert language in ("all", "rust", "python", "typescript"), line
            if language == "all":
                table[name] = cells
            elif language == "python":
                table[name][:2] = cells[:2]
    return table


TABLE = read_table()
TEMPLATES = [name for name in TABLE if name.startswith("template_")]


class OwnError(Exception):
    pass


def word_for(error: Exception) -> str:
    if isinstance(error, epochd.GrantLost):
        return "superseded" if isinstance(error, epochd.Superseded) else "lost"
    if isinstance(error, epochd.UsageError):
        return "aborted" if "has aborted" in str(error) or "has ended" in str(error) else "usage"
    if isinstance(error, OwnError):
        return "own"
    return {"22012": "own", "ZE007": "not_admitted"}.get(diagnose(error)[0], repr(error))


class Steps:
    """Implements the steps from which `tests/situations.txt` builds its situations."""

    def __init__(
        self, client: epochd.Client, database: Database, db: Connected, scope: str
    ) -> None:
        self.client = client
        self.database = database
        self.db = db
        self.held = ExitStack()
        self.g = self.held.enter_context(client.grant(scope))
        self.was_replayed = False

    @asynccontextmanager
    async def block(self, entry: str, intent: str | None = None) -> AsyncIterator[None]:
        """A block that begins by writing `entry`, unless it is a replay."""
        async with entered(self.g.transaction(self.db.connection, intent=intent)) as admission:
            self.was_replayed = admission.replayed
            if not admission.replayed:
                await self.write(entry)
            yield

    async def whole_block(self, entry: str, intent: str | None = None) -> None:
        async with self.block(entry, intent):
            pass

    async def elsewhere(self, grant: epochd.Grant, entry: str, table: str = "written") -> None:
        async with self.database.connect() as db, entered(grant.transaction(db.connection)):
            await done(db.execute(f"INSERT INTO {table} VALUES ('{self.g.scope}', '{entry}')"))

    async def run(self, sql: str) -> None:
        await done(self.db.execute(sql))

    async def write(self, entry: str) -> None:
        await self.run(f"INSERT INTO written VALUES ('{self.g.scope}', '{entry}')")

    async def fail_and_catch(self) -> None:
        with pytest.raises(Exception, match="division by zero"):
            await self.run("SELECT 1/0")

    def revoke(self) -> None:
        revoke(self.g)
        assert self.g.lost.wait(PATIENCE)

    async def replace(self) -> None:
        self.revoke()
        with self.client.grant(self.g.scope, wait=PATIENCE) as successor:
            await self.elsewhere(successor, "s")


class Situations(Steps):
    """Has one method for each row of `tests/situations.txt`."""

    async def commit(self) -> None:
        await self.whole_block("a")

    async def replay(self) -> None:
        await self.whole_block("a", "i")
        await self.whole_block("b", "i")

    async def replaced_before(self) -> None:
        await self.replace()
        await self.whole_block("a")

    async def revoked_before(self) -> None:
        self.revoke()
        await self.whole_block("a")

    async def replaced_inside(self) -> None:
        async with self.block("a"):
            await self.replace()
            await self.write("b")

    async def own_error(self) -> None:
        async with self.block("a"):
            raise OwnError

    async def sql_error(self) -> None:
        async with self.block("a"):
            await self.run("SELECT 1/0")

    async def caught_error(self) -> None:
        async with self.block("a"):
            await self.fail_and_catch()

    async def caught_error_then_retry(self) -> None:
        with pytest.raises(epochd.UsageError):
            async with self.block("a", "i"):
                await self.fail_and_catch()
        await self.whole_block("b", "i")

    async def caught_refusal(self) -> None:
        async with self.block("a"):
            with pytest.raises(Exception, match="not admitted"):
                await self.run("INSERT INTO written VALUES ('another', 'b')")

    async def caught_in_savepoint(self) -> None:
        async with self.block("a"):
            await self.run("SAVEPOINT p")
            await self.fail_and_catch()
            await self.run("ROLLBACK TO p")
            await self.write("b")

    async def rollback_inside(self) -> None:
        async with self.block("a"):
            await self.run("ROLLBACK")

    async def nested_same_connection(self) -> None:
        async with self.block("a"):
            await self.whole_block("b")

    async def nested_elsewhere(self) -> None:
        async with self.block("a"):
            await self.elsewhere(self.g, "b")

    async def nested_caught(self) -> None:
        async with self.block("a"):
            with pytest.raises(epochd.UsageError):
                await self.elsewhere(self.g, "b")
            await self.write("c")

    async def nested_barrier(self) -> None:
        async with self.block("a"), self.database.connect() as other:
            await done(self.g.advance(other.connection))

    async def nested_other_scope(self) -> None:
        async with self.block("a"), self.client.grant(f"{self.g.scope}/other") as other:
            await self.elsewhere(other, "b", "noted")

    async def side_by_side(self) -> None:
        blocks = (self.elsewhere(self.g, entry) for entry in "ab")
        await asyncio.gather(*(asyncio.to_thread(asyncio.run, block) for block in blocks))

    async def handle_after_block(self) -> None:
        await self.whole_block("a")
        await self.write("b")

    async def grant_after_release(self) -> None:
        await self.whole_block("a")
        self.held.close()
        await self.whole_block("b")


@pytest.fixture(scope="module")
def tables(admin: psycopg.Connection[Any]) -> None:
    with admin.transaction():
        admin.execute("""
            SET LOCAL ROLE guard_owner;
            CREATE TABLE written (scope text, entry text);
            CREATE TABLE noted (scope text, entry text);
            GRANT SELECT, INSERT ON written, noted TO app;
            SELECT epoch_guard.protect('written', '{scope}')
        """)


@pytest.mark.usefixtures("tables")
@pytest.mark.parametrize("database", DRIVERS, indirect=True)
@pytest.mark.parametrize("name", [name for name in TABLE if name not in TEMPLATES])
@in_event_loop
async def test_a_situation_ends_as_the_table_says(
    client: epochd.Client, database: Database, scope: str, name: str
) -> None:
    situation = vars(Situations)[name]
    async with database.connect() as db:
        stage = Situations(client, database, db, scope)
        with suppress(epochd.GrantLost), stage.held:
            try:
                await situation(stage)
                told = "replayed" if stage.was_replayed else "ok"
            except Exception as error:
                told = word_for(error)
    both = "(TABLE written UNION ALL TABLE noted) entries"
    rows = database.query(f"SELECT entry FROM {both} WHERE scope = '{scope}' ORDER BY entry")
    assert [told, " ".join(entry for (entry,) in rows) or "-"] == TABLE[name]


@pytest.mark.parametrize("name", TEMPLATES)
def test_a_template_is_filled_as_the_table_says(name: str) -> None:
    told, stored, template, kind, text = TABLE[name]
    value = None if text == "NULL" else TYPES[kind](text)
    try:
        outcome = ("ok", epochd.scope(template, a=value, b="eu/1"))
    except epochd.UsageError:
        outcome = ("usage", "-")
    assert outcome == (told, stored)
