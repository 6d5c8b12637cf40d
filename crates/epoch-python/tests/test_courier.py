"""Tests that writers tell their guards of a retired key or a restore, without any cron job."""

from __future__ import annotations

import json
import os
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from databases import POSTGRES, Database, done, entered
from job_site import Site
from support import LAST_RELEASES_GUARD, epochctl, former_grant, in_event_loop, until
from test_postgres import install
from test_trust import retire_signer

import epochd
from epochd._verify import now_ms


@dataclass
class Guarded:
    """A database with the release's guard, which has missed the retirement of a key."""

    site: Site
    admin: psycopg.Connection[Any]
    url: str
    #: A grant whose certificate the retired key has signed.
    stolen: epochd.Grant
    old_chain: str

    def forget_retirement(self) -> None:
        self.admin.execute("UPDATE epoch_guard.config SET bundle = NULL, keys = '{}'")
        self.admin.execute("SELECT epoch_guard.import_bundles(%s)", [self.old_chain])
        assert self.accepts(self.stolen)

    def accepts(self, grant: epochd.Grant) -> bool:
        try:
            with self.admin.transaction(force_rollback=True):
                values = [grant.certificate, grant.scope]
                self.admin.execute("SELECT epoch_guard.admit(%s, %s)", values)
        except psycopg.DatabaseError as error:
            assert "CERTIFICATE_INVALID" in str(error) or "INCARNATION" in str(error)
            return False
        return True


def restore(site: Site) -> None:
    """Replaces the site's cluster by a restore of the file `backup`, under its first root key."""
    arguments = ["restore", "backup", "--root-key=cluster/root-key.json", "--out=restored"]
    arguments.append("--drop-tokens=none")
    subprocess.run([os.environ["EPOCHD_BIN"], *arguments], cwd=site.folder, check=True)
    site.restart_from("restored")


@pytest.fixture(scope="module")
def prepared(
    admin: psycopg.Connection[Any], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Guarded]:
    """Starts a cluster of its own, because each retirement leaves one signer fewer."""
    admin.execute("CREATE DATABASE courier")
    admin_url, url = (
        f"{os.environ[name].rpartition('/')[0]}/courier"
        for name in ("EPOCHD_TEST_ADMIN_URL", "DATABASE_URL")
    )
    with Site(tmp_path_factory.mktemp("courier")) as site:
        site.start_cluster(3)
        install(admin_url, LAST_RELEASES_GUARD)
        owner = site.enter_context(psycopg.connect(admin_url, autocommit=True))
        # Set `skew` to 0, because the guard challenges grants made within `skew` of its first use.
        owner.execute("SELECT epoch_guard.allow('app'), epoch_guard.configure('skew', '0')")
        with (
            epochd.connect(barriers=[]) as client,
            client.grant("stolen", barriers=[owner]) as stolen,
        ):
            chain = json.dumps(epochctl("key", "bundle"))
        retire_signer(stolen)
        yield Guarded(site, owner, url, stolen, chain)


@pytest.fixture
def guarded(prepared: Guarded) -> Guarded:
    prepared.forget_retirement()
    return prepared


@pytest.mark.parametrize("driver", POSTGRES)
@in_event_loop
async def test_a_short_grants_only_write_shuts_out_a_key_that_it_does_not_use(
    guarded: Guarded, scope: str, driver: str
) -> None:
    async with Database(driver, guarded.url, lambda _: []).connect() as db:
        with epochd.connect(barriers=[]) as client, client.grant(scope) as g:
            async with entered(g.transaction(db.connection)):
                # The import is committed already, so it blocks nobody.
                assert not guarded.accepts(guarded.stolen)

        guarded.forget_retirement()
        with epochd.connect(barriers=[]) as client, client.grant(scope) as g:
            async with entered(db.begin()):
                await done(g.admit(db.connection))
        assert not guarded.accepts(guarded.stolen)


def test_a_delivery_that_is_rolled_back_is_repeated(guarded: Guarded, scope: str) -> None:
    with (
        epochd.connect(barriers=[]) as client,
        client.grant(scope) as g,
        psycopg.connect(guarded.url) as db,
    ):
        db.execute("SET lock_timeout = '7s'")
        g.admit(db)
        g.admit(db)
        assert db.execute("SHOW lock_timeout").fetchone() == ("7s",)
        db.rollback()
        assert guarded.accepts(guarded.stolen)
        g.execute(db, "SELECT 1")
        assert not guarded.accepts(guarded.stolen)


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_delivery_from_an_old_snapshot_disturbs_no_write(
    guarded: Guarded, scope: str, level: str, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        epochd.connect(barriers=[]) as client,
        client.grant(scope) as g,
        psycopg.connect(guarded.url) as db,
    ):
        db.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
        db.execute("SELECT 1")
        # This changes the row that the import must change, after the writer's snapshot.
        guarded.forget_retirement()
        assert g.admit(db).revision == 1
        db.commit()

        def write() -> bool:
            with db.transaction():
                db.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
                g.admit(db)
            return not guarded.accepts(guarded.stolen)

        until(write)
    assert "may still trust" not in caplog.text


@pytest.mark.parametrize(("seconds", "rounds"), [(1, 3), (6, 4), (120, 7)])
def test_a_writer_that_always_rolls_back_makes_way_for_the_others(
    guarded: Guarded, scope: str, monkeypatch: pytest.MonkeyPatch, seconds: int, rounds: int
) -> None:
    now = 0
    monkeypatch.setattr("epochd._courier.time", SimpleNamespace(monotonic=lambda: now))
    with (
        epochd.connect(barriers=[]) as client,
        client.grant(scope) as g,
        psycopg.connect(guarded.url) as db,
    ):
        for _ in range(rounds):
            now += seconds
            db.rollback()
            g.admit(db)
        with epochd.connect(barriers=[]) as other, other.grant(f"{scope}/other") as h:  # noqa: SIM117
            with psycopg.connect(guarded.url) as second:
                h.execute(second, "SELECT 1")
        assert not guarded.accepts(guarded.stolen)


@pytest.mark.parametrize(("rollbacks", "is_reported"), [(4, False), (5, True)])
def test_rollbacks_are_reported_and_hold_back_no_write_that_commits_the_import(
    guarded: Guarded,
    scope: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    rollbacks: int,
    is_reported: bool,
) -> None:
    now = 0
    monkeypatch.setattr("epochd._courier.time", SimpleNamespace(monotonic=lambda: now))
    with (
        epochd.connect(barriers=[]) as client,
        client.grant(scope) as g,
        psycopg.connect(guarded.url) as db,
    ):
        for _ in range(rollbacks):
            assert "may still trust" not in caplog.text
            now += 300
            g.admit(db)
            db.rollback()
        assert guarded.accepts(guarded.stolen)
        g.execute(db, "SELECT 1")
        assert not guarded.accepts(guarded.stolen)
        assert ("keep rolling back" in caplog.text) == is_reported


def test_an_importer_that_stays_in_the_way_is_reported(
    guarded: Guarded, scope: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("epochd._courier._PAUSE_SECONDS_UNDECIDED", 0)
    with (
        epochd.connect(barriers=[]) as client,
        client.grant(scope) as g,
        psycopg.connect(guarded.url) as db,
        guarded.admin.transaction(force_rollback=True),
    ):
        chain = json.dumps(epochctl("key", "bundle"))
        guarded.admin.execute("SELECT epoch_guard.import_bundles(%s)", [chain])
        g.execute(db, "SELECT 1")
        assert "may still trust" not in caplog.text
        for _ in range(15):
            g.execute(db, "SELECT 1")
    assert caplog.text.count("may still trust a retired key: 55P03") == 1


def test_a_write_does_not_wait_for_another_importer(guarded: Guarded, scope: str) -> None:
    with (
        epochd.connect(barriers=[]) as client,
        client.grant(scope) as g,
        psycopg.connect(guarded.url) as db,
    ):
        with guarded.admin.transaction(force_rollback=True):
            chain = json.dumps(epochctl("key", "bundle"))
            guarded.admin.execute("SELECT epoch_guard.import_bundles(%s)", [chain])
            assert g.execute(db, "SELECT 1").revision == 1
        until(lambda: g.execute(db, "SELECT 1") and not guarded.accepts(guarded.stolen))


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg", "django", "sqlalchemy-psycopg-session"])
@in_event_loop
async def test_a_refused_delivery_is_logged_once_and_disturbs_no_write(
    guarded: Guarded, scope: str, driver: str, caplog: pytest.LogCaptureFixture
) -> None:
    guarded.admin.execute("REVOKE EXECUTE ON FUNCTION epoch_guard.import_bundles FROM app")
    try:
        with epochd.connect(barriers=[]) as client, client.grant(scope) as g:
            for revision in (1, 2, 3):
                async with Database(driver, guarded.url, lambda _: []).connect() as db:  # noqa: SIM117
                    async with entered(db.begin()):
                        assert (await done(g.admit(db.connection))).revision == revision
    finally:
        guarded.admin.execute("SELECT epoch_guard.allow('app')")
    assert caplog.text.count("may still trust a retired key: 42501") == 1


def test_new_connections_do_not_deliver_again(guarded: Guarded, scope: str) -> None:
    with epochd.connect(barriers=[]) as client, client.grant(scope) as g:
        with psycopg.connect(guarded.url) as db:
            g.advance(db)
        guarded.forget_retirement()
        with psycopg.connect(guarded.url) as db:
            g.execute(db, "SELECT 1")
    assert guarded.accepts(guarded.stolen)


def test_writers_follow_a_new_root_key_and_never_return_to_the_old_one(
    empty_url: str, scope: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def output(*arguments: str) -> str:
        command = [os.environ["EPOCHCTL_BIN"], *arguments]
        return subprocess.check_output(command, cwd=tmp_path, text=True).strip()

    def write(client: epochd.Client) -> Any:
        """Writes to both databases, and returns the pin that the PostgreSQL guard uses."""
        with client.grant(scope, barriers=[file, db]) as g:
            return g.execute(db, "SELECT epoch_guard.status() ->> 'pin'").rows[0][0]

    with Site(tmp_path) as site:
        site.start_cluster(1)
        (tmp_path / "chain").write_text(output("key", "bundle"))
        old = output("key", "pin")
        pins = output("key", "new-root", "chain", f"--pin={old}", "--out=new.json")
        new = pins.split(",")[1]
        output("guard", "install", f"--database={empty_url}", f"--pin={old}")
        output("backup", "save", "backup")
        db = site.enter_context(psycopg.connect(empty_url))
        file = site.enter_context(closing(sqlite3.connect(":memory:")))
        epochd.sqlite.install(file)
        client = site.enter_context(epochd.connect(pin=pins, barriers=[]))
        assert write(client) == old

        signed = output("key", "sign", "chain", "--root=new.json", f"--replaces={old}")
        output("key", "submit", signed)
        until(lambda: write(client) == old and "may still trust a retired key" in caplog.text)
        output("guard", "install", f"--database={empty_url}", f"--pin={pins}")
        with epochd.connect(pin=pins, barriers=[]) as other:
            assert write(other) == new

        # The old key's thief restores a cluster of its own, with a higher incarnation.
        restore(site)
        site.wait_for_service()
        with pytest.raises(epochd.CertificateInvalid, match="trust bundles are refused"):
            write(client)


def test_running_writers_pass_on_a_retirement_and_a_restore(guarded: Guarded, scope: str) -> None:
    """This test comes last, because it changes the module's cluster."""
    with (
        epochd.connect(pin=os.environ["EPOCHD_TEST_PIN"], barriers=[]) as client,
        psycopg.connect(guarded.url) as db,
        closing(sqlite3.connect(":memory:")) as file,
    ):

        def file_refuses(grant: epochd.Grant) -> bool:
            try:
                grant._lease.cluster.verify(grant.certificate, now_ms())
            except epochd.CertificateInvalid:
                return True
            return False

        def write() -> epochd.Grant:
            with client.grant(scope, barriers=[file, db]) as g:
                g.execute(db, "SELECT 1")
            return g

        epochd.sqlite.install(file)
        write()
        with client.grant("second", barriers=[db, file]) as second:
            pass
        retire_signer(second)
        until(lambda: write() and not guarded.accepts(second) and file_refuses(second))

        before = former_grant(client, "before")
        assert guarded.accepts(before)
        epochctl("backup", "save", str(guarded.site.folder / "backup"))
        restore(guarded.site)

        def late_write() -> bool:
            with suppress(epochd.Error):
                before.execute(db, "SELECT 1")
            return not guarded.accepts(before)

        # Even a writer that has no grant of the new incarnation delivers its bundle.
        until(late_write)
