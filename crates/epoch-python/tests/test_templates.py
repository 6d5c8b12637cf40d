"""Tests scope templates, and which kinds of function @fenced may decorate."""

from __future__ import annotations

import enum
import functools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import date, datetime
from decimal import Decimal
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import psycopg
import pytest

import epochd


class Colour(str, enum.Enum):
    RED = "red"


Level = enum.IntEnum("Level", {"HIGH": 3})
Plain = enum.Enum("Plain", {"same": "same", "OTHER": "other"})
ID = UUID("A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11")


@pytest.mark.parametrize(
    ("template", "kind", "value"),
    [
        ("{a}/{b}", "boolean", True),
        ("{a}/{b}", "text", Colour.RED),
        ("{a}/{b}", "integer", Level.HIGH),
        ("{a}/{b}", "numeric", Decimal("1E+3")),
        ("{a}/{b}", "numeric(5, 2)", Decimal("-0.00")),
        ("{a}/{b}", "numeric(12, 9)", Decimal("1.50E-7")),
        ("{a}-{b}", "bigint", -7),
        ("{a}-{b}", "date", date(987, 6, 5)),
        ("{a}{b}", "uuid", ID),
        ("{{{a}}}/{b}.txt", "text", "é/}x"),
        ("{a}/{b}", "text", "acme/eu"),
        ("{a}::{b}", "text", "acme:"),
        ("{a}}}/{b}", "text", "x}/y"),
        ("{a}{b}", "integer", 1),
    ],
)
def test_python_gives_a_row_the_scope_that_sql_gives_it_or_both_refuse(
    client: epochd.Client,
    admin: psycopg.Connection[Any],
    report_id: str,
    template: str,
    kind: str,
    value: object,
) -> None:
    template = f"{report_id}/{template}"

    def write(scope: str) -> None:
        with client.grant(scope) as g, admin.transaction(force_rollback=True):
            admin.execute(f"CREATE TABLE spelled (a {kind}, b text)".encode())
            admin.execute("SELECT epoch_guard.protect('spelled', %s)", [template])
            g.admit(admin)
            admin.execute(
                "INSERT INTO spelled VALUES (%s, 'eu/1')", [getattr(value, "value", value)]
            )

    try:
        scope = epochd.scope(template, a=value, b="eu/1")
    except epochd.UsageError as error:
        assert "could share a scope" in str(error)
        with pytest.raises(psycopg.Error) as refused:
            write(template.format(a=value, b="eu/1"))
        assert str(refused.value.sqlstate).startswith("ZE")
    else:
        write(scope)


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        (None, "is None"),
        (1.0, "several spellings"),
        (datetime(2020, 1, 1), "several spellings"),
        (b"x", "several spellings"),
        (object(), "no text of its own"),
        ([1], "no text of its own"),
        (repr(object()), "memory address"),
        (Plain.OTHER, "by name or by value"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_value_without_one_spelling_is_refused(
    client: epochd.Client, value: object, cause: str
) -> None:
    with pytest.raises(epochd.UsageError, match=f"{{report}} in the scope .*{cause}"):
        epochd.fenced("reports/{report}")(lambda report: None)(value)


def test_attributes_and_explicit_formats_are_spelled_as_written() -> None:
    values = {"report": SimpleNamespace(id=7), "at": datetime(2020, 1, 2), "template": Plain.same}
    assert epochd.scope("{report.id:03}{at:%Y-%m}-{template}", **values) == "0072020-01-same"
    with pytest.raises(epochd.UsageError, match="memory address"):
        epochd.scope("{report!r}", report=object())
    with pytest.raises(epochd.UsageError, match="names {id}, which has no value"):
        epochd.scope("reports/{id}")


def test_a_generator_is_refused_under_any_wrapper_that_does_not_run_it(
    client: epochd.Client, scope: str
) -> None:
    def rows() -> Iterator[str]:
        yield epochd.current_grant().scope

    async def async_rows() -> AsyncIterator[None]:
        yield

    def wrapped(wrapper: Callable[[], object]) -> Callable[[], object]:
        return functools.wraps(rows)(wrapper)

    refused = pytest.raises(epochd.UsageError, match="generator.*with client.grant")
    for manager in (contextmanager(rows), asynccontextmanager(async_rows)):
        with refused:
            epochd.fenced(scope)(manager)
    for lazy in (lambda: rows(), lambda: contextmanager(rows)(), wrapped(lambda: map(str, rows()))):
        with refused:
            epochd.fenced(scope)(lazy)()
    assert epochd.fenced(scope)(wrapped(lambda: list(rows())))() == [scope]
