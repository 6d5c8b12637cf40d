"""Tests that a SQLAlchemy session reads the stored data after an admission or a barrier."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
import sqlalchemy
from databases import Database, done, engine_of, entered, insert
from sqlalchemy import JSON, ForeignKey, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship
from sqlalchemy.orm.exc import StaleDataError
from support import in_event_loop
from test_postgres import Report

import epochd

SESSIONS = [
    f"sqlalchemy-{name}-session" for name in ("psycopg", "asyncpg", "pysqlite", "aiosqlite")
]


class Base(DeclarativeBase):
    pass


class Line(Base):
    __tablename__ = "line"
    cart_id: Mapped[int] = mapped_column(ForeignKey("cart.id"), primary_key=True)
    number: Mapped[int] = mapped_column(primary_key=True)
    count: Mapped[int] = mapped_column(default=0)


class Cart(Base):
    __tablename__ = "cart"
    id: Mapped[int] = mapped_column(primary_key=True)
    owner: Mapped[str] = mapped_column(default="old")
    remark: Mapped[str] = mapped_column(default="old", deferred=True)
    extras: Mapped[dict[str, int]] = mapped_column(MutableDict.as_mutable(JSON), default=dict)
    version: Mapped[int] = mapped_column()
    lines: Mapped[list[Line]] = relationship(cascade="all", lazy="raise", order_by=Line.number)
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


@pytest.fixture
def carts(admin: psycopg.Connection[Any], database_url: str) -> Iterator[None]:
    """Creates the tables, and stores cart 1 with the lines 1 and 2."""
    url = f"postgresql://{admin.info.user}@{database_url.partition('@')[2]}"
    with Session(engine_of(url)) as session, session.begin():
        Base.metadata.create_all(session.connection())
        session.execute(sqlalchemy.text("GRANT ALL ON cart, line TO app"))
        session.add(Cart(id=1, lines=[Line(number=1), Line(number=2)]))
    yield
    admin.execute("DROP TABLE cart, line")


@pytest.mark.parametrize("database", SESSIONS, indirect=True)
@in_event_loop
async def test_two_sessions_that_keep_their_objects_lose_no_update(
    client: epochd.Client, database: Database, scope: str, report_id: str
) -> None:
    async def append(letter: str) -> None:
        async with client.grant(scope) as g, entered(g.transaction(other.connection)):
            update = f"UPDATE report SET body = body || '{letter}' WHERE id = '{report_id}'"
            await done(other.execute(update))

    async with database.connect() as db, database.connect() as other:
        session = db.connection
        getattr(session, "sync_session", session).expire_on_commit = False
        async with client.grant(scope) as g, entered(g.transaction(session)):
            await done(db.execute(insert("report", report_id, "")))
            report = await done(session.get(Report, report_id))
        await append("a")
        async with client.grant(scope) as g, entered(g.transaction(session)):
            found = await done(session.scalars(select(Report).filter_by(id=report_id)))
            found.one().body += "b"
        await append("c")
        async with client.grant(scope) as g, entered(db.begin()):
            await done(g.admit(await done(session.connection())))
            (await done(session.get(Report, report_id))).body += "d"
        await append("e")
        async with client.grant(scope, barriers=[session]):
            assert (report.body, session.in_transaction()) == ("abcde", False)


@pytest.mark.usefixtures("carts")
@in_event_loop
async def test_all_that_was_loaded_is_current_and_pending_changes_stay(
    client: epochd.Client, admin: psycopg.Connection[Any], database_url: str, scope: str
) -> None:
    engine = create_async_engine(database_url.replace("postgresql:", "postgresql+asyncpg:"))
    async with AsyncSession(engine) as session, client.grant(scope) as g:
        cart = await session.get_one(Cart, 1)
        await session.refresh(cart, ["remark", "lines"])
        changed, _gone = cart.lines
        changed.count = 7
        session.add(new := Cart(id=2))
        admin.execute("""
            UPDATE cart SET owner = 'new', remark = 'new', version = 2;
            UPDATE line SET count = 1;
            DELETE FROM line WHERE number = 2;
            INSERT INTO line VALUES (1, 3, 3)
        """)
        await g.admit(session)
        assert (cart.owner, cart.remark) == ("new", "new")
        assert [(line.number, line.count) for line in cart.lines] == [(1, 7), (3, 3)]
        assert (list(session.new), list(session.dirty)) == ([new], [changed])
        assert await session.get(Line, (1, 2)) is None
        cart.extras["gift"] = 1
        await session.commit()
    await engine.dispose()
    stored = admin.execute("SELECT extras, count FROM cart, line WHERE (id, number) = (1, 1)")
    assert stored.fetchall() == [({"gift": 1}, 7)]


@pytest.mark.usefixtures("carts")
def test_a_version_counter_still_catches_a_change_that_is_based_on_a_stale_read(
    client: epochd.Client, admin: psycopg.Connection[Any], database_url: str, scope: str
) -> None:
    with Session(engine_of(database_url)) as session, client.grant(scope) as g:
        session.get_one(Cart, 1).owner += "er"
        admin.execute("UPDATE cart SET owner = 'new', version = 2")
        g.admit(session)
        with pytest.raises(StaleDataError):
            session.commit()
