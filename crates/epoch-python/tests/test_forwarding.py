"""Tests a worker that forwards its certificate to a service, which only passes it on to SQL."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import closing

import psycopg
import pytest
from servers import Server, Servers
from support import former_grant, revoke

import epochd


@pytest.fixture
def server() -> Iterator[Server]:
    with closing(Servers()) as servers:
        yield servers.guarded("--set=skew=10m")


def service(server: Server, certificate: str, scope: str) -> str | None:
    """Writes a row. If the guard is not ready, returns its challenge."""
    try:
        with psycopg.connect(server.url("app")) as db:
            db.execute("SELECT epoch_guard.admit(%s, %s)", (certificate, scope))
            db.execute("INSERT INTO entry (id) VALUES (%s)", [scope.removeprefix("reports/")])
    except psycopg.Error as error:
        assert error.sqlstate == "ZE008"
        return str(json.loads(error.diag.message_detail or "")["challenge"])
    return None


def test_an_answer_gets_a_holder_past_the_service_after_a_crash(
    client: epochd.Client, server: Server, scope: str
) -> None:
    with pytest.raises(epochd.GrantLost), client.grant(scope, ttl="10m") as g:
        assert service(server, g.certificate, scope) is None
        for certify in (g.certify, lambda challenge=None: asyncio.run(g.acertify(challenge))):
            server.crash().start()
            old = g.certificate
            challenge = service(server, old, scope)
            assert challenge is not None
            # A certificate that is only fresh does not pass before the skew is over.
            assert old != certify() == g.certificate
            assert service(server, g.certificate, scope) == challenge
            assert service(server, certify(challenge), scope) is None
            assert service(server, g.certificate, scope) is None
        server.crash().start()
        challenge = service(server, g.certificate, scope)
        revoke(g)
        with pytest.raises(epochd.GrantLost):
            g.certify(challenge)
        assert g.lost
    assert server.sql("SELECT count(*) FROM entry") == [(5,)]


def test_certify_takes_only_a_challenge_and_only_while_the_grant_is_held(
    client: epochd.Client, scope: str
) -> None:
    with client.grant(scope, audience="reports") as g:
        for wrong in ("payments", "", "epochd-challenge:", "epochd-challenge:a b", b"bytes"):
            with pytest.raises(epochd.UsageError, match="challenge"):
                g.certify(wrong)  # type: ignore[arg-type]
    with pytest.raises(epochd.GrantLost, match="released"):
        former_grant(client, scope).certify()
