"""Tests that values are accepted as people type them, and that errors name the cause."""

from __future__ import annotations

import os
import socket
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing
from datetime import timedelta
from typing import Any

import pytest
from support import epochctl

import epochd


def test_a_duration_is_seconds_a_timedelta_or_text(scope: str) -> None:
    ttls: list[Any] = [90.0, "90", " 1m 30s\r\n", "1.5 Minutes", timedelta(0, 90)]
    with epochd.connect(holder=scope, ttl=90) as client, ExitStack() as grants:
        for number, ttl in enumerate([None, *ttls]):
            grants.enter_context(client.grant(f"{scope}/{number}", ttl=ttl))
        sessions = epochctl("session", "list")["sessions"]
    assert [session["ttl"] for session in sessions if session["holder"] == scope] == ["90s"] * 6


def test_endpoints_are_text_or_a_list_and_an_empty_variable_is_unset(
    monkeypatch: pytest.MonkeyPatch, scope: str
) -> None:
    nodes = os.environ["EPOCHCTL_ENDPOINTS"].split(",")
    monkeypatch.setenv("EPOCHCTL_ENDPOINTS", "not an endpoint")
    for name in ("CA", "CERT", "KEY", "TOKEN_FILE"):
        monkeypatch.setenv(f"EPOCHCTL_{name}", " ")
    for endpoints in (nodes, tuple(nodes), "\ufeff" + ", ".join(nodes) + ",\r\n", nodes[2]):
        with epochd.connect(endpoints) as client, client.grant(scope):
            pass


def test_a_cluster_that_is_not_there_is_named(scope: str) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        client = epochd.connect(address, deadline="200ms")
        with client, pytest.raises(epochd.Unavailable, match=f"{address}.*; check .*nodes"):
            client.grant(scope).__enter__()


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ({"endpoints": "localhost"}, "write host:port"),
        ({"endpoints": []}, "endpoint"),
        ({"endpoints": 7600}, "endpoints must be a str"),
        ({"holder": ""}, "holder is empty"),
        ({"holder": "a\n"}, "control"),
        ({"ttl": 0.5}, "from 1 s to 24 h"),
        ({"ttl": "10M"}, "ambiguous"),
        ({"ttl": "soon"}, "ttl=.*a number and a unit"),
        ({"ttl": float("nan")}, "out of range"),
        ({"ttl": None}, "not a duration"),
        ({"token": "two words"}, "without spaces"),
        ({"token": "a", "token_file": "b"}, "not both"),
        ({"token_file": "missing"}, "missing.*cannot be read"),
        ({"ca": "missing"}, "cannot read.*EPOCHCTL_CA"),
        ({"ca": b"-----BEGIN"}, "cannot read that text"),
        ({"ca": 3}, "ca must be a path"),
        ({"ca": __file__}, "check ca"),
        ({"cert": __file__}, "both cert= and key="),
        ({"pin": "abc"}, "epochd-root:"),
        ({"guard_schema": 'a"; DROP'}, "cannot name the guard's schema"),
    ],
)
def test_bad_arguments_of_connect(arguments: dict[str, Any], words: str) -> None:
    with pytest.raises(epochd.UsageError, match=words):
        epochd.connect(**arguments)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ({"scope": ""}, "empty"),
        ({"scope": "a" * 513}, "512"),
        ({"scope": "\ud800"}, "Unicode"),
        ({"scope": 7}, "scope must be a str"),
        ({"wait": True}, "not a duration"),
        ({"wait": -1}, "from 0 s"),
        ({"wait": 10**400}, "out of range"),
        ({"wait": "25h"}, 'for no limit, give "forever"'),
        ({"signatures": 0}, "from 1 to 9"),
        ({"signatures": 4}, "signatures"),
        ({"metadata": "x" * 2000}, "metadata"),
    ],
)
def test_bad_arguments_of_grant(
    client: epochd.Client, scope: str, arguments: dict[str, Any], words: str
) -> None:
    with pytest.raises(epochd.UsageError, match=words):
        client.grant(**{"scope": scope, **arguments}).__enter__()


def test_bad_arguments_of_admit(client: epochd.Client, scope: str) -> None:
    cases: list[tuple[dict[str, Any], str]] = [
        ({"intent": ""}, "empty"),
        ({"intent": "a\0"}, "control"),
        ({"payload": "text"}, "give intent= too"),
        ({"intent": "a", "payload": {}}, "json.dumps"),
        ({"expected_revision": -1}, "whole number"),
        ({"scope": ""}, "empty"),
    ]
    with client.grant(scope) as g, closing(sqlite3.connect(":memory:")) as db:
        for arguments, words in cases:
            with pytest.raises(epochd.UsageError, match=words):
                g.admit(db, **arguments)
        with pytest.raises(epochd.UsageError, match="sqlite3.Cursor is not a connection"):
            g.admit(db.cursor())


def test_what_cannot_be_fenced_is_refused(client: epochd.Client) -> None:
    def plain(id: str) -> None: ...
    async def coroutine(id: str) -> None: ...
    def generator(id: str) -> Iterator[None]:
        yield

    cases: list[tuple[Any, Any, str]] = [
        ("reports/{name}", plain, "no parameter.*: id"),
        ("reports/{}", plain, "no parameter"),
        ("reports/{id", plain, "not a format string"),
        ("reports/{id}", generator, "generator"),
        ("reports/{id}", lambda id: coroutine(id), "returned a coroutine"),
        (plain, plain, "needs a scope"),
    ]
    for scope, function, words in cases:
        with pytest.raises(epochd.UsageError, match=words):
            epochd.fenced(scope)(function)("a")
