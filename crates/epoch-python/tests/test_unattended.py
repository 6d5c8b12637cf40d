"""Tests that failovers, restores, paused workers, backups and upgrades need no operator."""

from __future__ import annotations

import importlib
import os
import random
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest
from servers import PROTECT, TABLE, Server, Servers
from support import (
    IS_LONG,
    LAST_RELEASES_GUARD,
    PATIENCE,
    Workers,
    epochctl,
    former_grant,
    guard_sql,
    holder_of,
    until,
)

import epochd

COPIES = ["standby", "base_backup", "dump", "logical_replica"]


@pytest.fixture
def servers() -> Iterator[Servers]:
    made = Servers()
    yield made
    made.close()


def write(server: Server, certificate: str, scope: str) -> Any:
    """Admits a write in plain SQL. Returns the refusal's diagnostics, or None."""
    with psycopg.connect(server.url("app")) as db:
        try:
            db.execute("SELECT epoch_guard.admit(%s, %s)", (certificate, scope))
            db.execute("INSERT INTO entry (id) VALUES (%s)", [scope.removeprefix("reports/")])
        except psycopg.Error as error:
            return error.diag
    return None


def acquire(scope: str) -> dict[str, Any]:
    session = epochctl("session", "open", "--holder=plain", "--ttl=10m")["session_id"]
    grant: dict[str, Any] = epochctl("acquire", scope, "--session", session)
    return grant


def certify(grant: dict[str, Any], *arguments: str) -> str:
    named = [grant["scope"], f"--epoch={grant['epoch']}", "--session", grant["session_id"]]
    return str(epochctl("certify", *named, *arguments)["certificate"])


@pytest.mark.parametrize("kind", COPIES)
def test_holders_go_on_and_replaced_workers_are_refused(
    servers: Servers, workers: Workers, report_id: str, kind: str
) -> None:
    def has_written(report: str, after: int = 0) -> list[Any]:
        rows = (
            f"id = '{report}' AND server = '{primary.name}' AND epoch > {after} AND body = 'held'"
        )
        return primary.sql(f"SELECT 1 FROM entry WHERE {rows} LIMIT 1")

    primary = servers.guarded()
    url = servers.take_over(None, primary)
    reports = [f"{report_id}-{number}" for number in range(16 if IS_LONG else 2)]
    for report in reports:
        workers.start("keeps_writing.py", url, report)
    until(lambda: all(map(has_written, reports)))

    slowest = 0.0
    for _ in range(20 if IS_LONG and kind == "standby" else 1):
        copy = getattr(servers, kind)(primary)
        # Replace half of the workers after the copy was made, so that the copy lacks their
        # successors' fences.
        revoked = {it: epochctl("revoke", f"reports/{it}")["epoch"] for it in reports[::2]}
        until(lambda: all(has_written(*item) for item in revoked.items()))  # noqa: B023
        servers.take_over(primary, copy)
        primary = copy
        assert "may lack fences" in primary.problems()
        until(lambda: all(map(has_written, reports)))
        assert primary.sql("SELECT * FROM entry WHERE body = 'late'") == []
        waits = f"SELECT max(seconds) FROM entry WHERE server = '{primary.name}'"
        slowest = max(slowest, primary.sql(waits)[0][0])
    print(f"{kind}: the slowest holder wrote {slowest:.2f} s after it reached the new primary")


def test_plain_sql_goes_on_after_a_restart_and_is_told_how_after_a_crash(
    servers: Servers, scope: str
) -> None:
    server = servers.guarded()
    grant = acquire(scope)
    assert write(server, grant["certificate"], scope) is None
    for _ in range(2):
        assert write(server.stop().start(), grant["certificate"], scope) is None
    assert server.problems() == ""

    refusal = write(server.crash().start(), grant["certificate"], scope)
    assert refusal.sqlstate == "ZE008"
    (audience,) = re.findall("(--audience) ([^`]+)", refusal.message_hint)
    assert write(server, certify(grant, *audience), scope) is None
    assert write(server, grant["certificate"], scope) is None
    assert write(server.stop().start(), grant["certificate"], scope) is None


def test_a_certificate_issued_after_the_event_needs_no_answer(servers: Servers, scope: str) -> None:
    # This server does not imitate a managed service, so the guard may read PostgreSQL's timeline.
    # From the timeline, the guard knows that the crash came before the server's start.
    server = servers.guarded("--set=skew=0", managed=False)
    grant = acquire(scope)
    server.crash().start()
    fresh = certify(grant)
    # needs_bundles() is true for the old certificate. That makes a client fetch a fresh one.
    needs = "SELECT epoch_guard.needs_bundles('{}')"
    assert server.sql(needs.format(grant["certificate"]), "app") == [(True,)]
    assert server.sql(needs.format(fresh), "app") == [(False,)]
    assert write(server, grant["certificate"], scope).sqlstate == "ZE008"
    assert write(server, fresh, scope) is None


def test_a_command_under_run_goes_on_after_a_failover(servers: Servers, scope: str) -> None:
    primary = servers.guarded("--set=skew=0")
    url = servers.take_over(None, primary)
    psql = primary.programs / "psql"
    admit = f"SELECT epoch_guard.admit('$(cat $EPOCH_CERT_FILE)', '{scope}')"
    script = f'echo; read _; until "{psql}" {url} -qc "{admit}"; do sleep 0.5; done'
    command = [os.environ["EPOCHCTL_BIN"], "run", scope, "--holder=job", "--ttl=1m", "--"]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [*command, "sh", "-c", script], stdin=pipe, stdout=pipe, stderr=pipe
    ) as run:
        try:
            assert run.stdout is not None and run.stdout.readline()
            servers.take_over(primary, servers.standby(primary))
            errors = run.communicate(b"\n", PATIENCE)[1]
        finally:
            run.terminate()
    assert (run.returncode, b"must prove" in errors) == (0, True)


@pytest.mark.parametrize("how", ["before the guard", "unprotected", "override", "subscription"])
def test_a_new_guard_with_another_databases_rows_accepts_no_ended_grant(
    servers: Servers, client: epochd.Client, scope: str, how: str
) -> None:
    rows = "INSERT INTO entry (id) VALUES ('old')"
    if how == "subscription":
        source = servers.guarded()
        source.sql(f"SELECT epoch_guard.override('load'); {rows}")
        copy = servers.logical_replica(source, protect_first=True)
        copy.guard("install", "--set=skew=0")
    elif how == "before the guard":
        copy = servers.empty()
        copy.sql(f"{TABLE}; {rows}")
    else:
        copy = servers.guarded("--set=skew=0")
        opens = "unprotect('entry')" if how == "unprotected" else "override('load')"
        copy.sql(f"SELECT epoch_guard.{opens}; {rows}; {PROTECT}")
    # The source database is still in use, so a grant can begin and end there after the copy.
    ended = former_grant(client, scope).certificate
    if how == "before the guard":
        copy.install()
        copy.sql(PROTECT)
    assert write(copy, ended, scope).sqlstate == "ZE008"
    with psycopg.connect(copy.url("app")) as db, client.grant(scope, barriers=[db]) as g:
        assert write(copy, g.certificate, scope) is None


def test_a_table_replicated_between_install_and_protect_accepts_no_replaced_worker(
    servers: Servers, client: epochd.Client, scope: str
) -> None:
    source = servers.guarded()
    source.sql("CREATE PUBLICATION move FOR TABLE entry", "test")
    copy = servers.empty()
    copy.install()
    copy.sql(f"{TABLE}; ALTER SEQUENCE entry_number_seq RESTART 100")
    replaced = former_grant(client, scope).certificate
    with client.grant(scope) as g, psycopg.connect(copy.url("app")) as db:
        assert write(source, g.certificate, scope) is None
        subscribe = f"CREATE SUBSCRIPTION move CONNECTION '{source.url('test')}' PUBLICATION move"
        copy.sql(subscribe, "test")
        until(lambda: copy.sql("TABLE entry"))
        copy.sql("DROP SUBSCRIPTION move", "test")
        copy.sql(PROTECT)

        assert write(copy, replaced, scope).sqlstate == "ZE008"
        assert "may lack fences" in copy.problems()
        new = acquire(f"{scope}-new")
        assert write(copy, new["certificate"], new["scope"]) is None
        with g.transaction(db):
            db.execute("INSERT INTO entry (id) VALUES (%s)", [scope.removeprefix("reports/")])


def test_a_successor_of_a_paused_langgraph_worker_goes_on(
    servers: Servers, workers: Workers, report_id: str
) -> None:
    if sys.version_info < (3, 11):
        pytest.skip("LangGraph needs Python 3.11")
    saver = importlib.import_module("epochd.langgraph").FencedSaver
    ttl, patience, pauses = (2, 3.0, 100) if IS_LONG else (1, 0.2, 4)
    server = servers.guarded(f"--set=patience={patience}s")
    with saver.from_conn_string(server.url()) as owner:
        owner.setup()
        owner.protect()
    server.sql("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app")

    def pause_holders(thread: str) -> float:
        def saved_after(epoch: int) -> bool:
            latest = (
                "SELECT (metadata -> 'epoch')::bigint > %s FROM checkpoints WHERE thread_id = %s"
            )
            order = "ORDER BY checkpoint_ns DESC, checkpoint_id DESC LIMIT 1"
            return db.execute(f"{latest} {order}", (epoch, thread)).fetchone() == (True,)

        for _ in range(2):
            workers.start("keeps_saving.py", server.url("app"), thread, str(ttl))
        moments, slowest = random.Random(thread[-1]), 0.0
        with psycopg.connect(server.url(), autocommit=True) as db:
            until(lambda: saved_after(0))
            for _ in range(pauses):
                until(
                    lambda: state.update(epochctl("get", f"threads/{thread}")) or state["waiting"]
                )
                time.sleep(moments.uniform(0, 0.05))
                os.kill(int(state["holder"]), signal.SIGSTOP)
                paused = time.monotonic()
                until(lambda: saved_after(state["epoch"]))
                slowest = max(slowest, time.monotonic() - paused)
                os.kill(int(state["holder"]), signal.SIGCONT)
        return slowest

    state: dict[str, Any] = {}
    slowest = max(pause_holders(f"{report_id}-{number}") for number in range(2 if IS_LONG else 1))
    ended = (server.folder / "log").read_text().count("a superseded holder that kept")
    print(f"the slowest successor saved after {slowest:.2f} s; {ended} transactions were ended")


def test_a_worker_paused_inside_copy_is_ended_and_learns_that_it_lost(
    servers: Servers, workers: Workers, client: epochd.Client, scope: str
) -> None:
    server = servers.guarded("--set=patience=100ms")
    paused = workers.start("pauses_in_copy.py", server.url("app"), scope)
    assert paused.read_line() == "copying"
    paused.process.send_signal(signal.SIGSTOP)
    epochctl("revoke", scope)
    with psycopg.connect(server.url("app")) as db, client.grant(scope, wait=60, barriers=[db]):
        assert holder_of(scope) == "tester"
        paused.process.send_signal(signal.SIGCONT)
        paused.send_line()
        assert paused.read_line() == "lost"
    assert server.sql("TABLE entry") == []


def test_backups_keep_working_and_their_grants_stay(servers: Servers) -> None:
    server = servers.guarded()
    server.sql("CREATE ROLE granted LOGIN; CREATE ROLE everything LOGIN", "test")
    for kind in ("TABLES", "SEQUENCES"):
        server.sql(f"GRANT SELECT ON ALL {kind} IN SCHEMA epoch_guard, public TO granted")
    server.guard("install")
    assert server.problems() == ""
    server.run("pg_dump", "-f", "dump", server.url("granted"))

    # PostgreSQL 14 added these roles.
    if server.sql("SELECT 1 FROM pg_roles WHERE rolname = 'pg_read_all_data'"):
        server.sql("GRANT pg_read_all_data, pg_write_all_data TO everything", "test")
        server.run("pg_dump", "-f", "dump", server.url("everything"))
        tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'epoch_guard'"
        for (table,) in server.sql(tables):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                server.sql(f"DELETE FROM epoch_guard.{table}", "everything")


def test_the_guard_of_the_last_release_upgrades_under_load(
    servers: Servers, workers: Workers, report_id: str
) -> None:
    """Two workers have the last release's package, which is in EPOCHD_LAST_WHEEL."""

    def keep_writing(number: int) -> None:
        report = f"{report_id}-{number}"
        grant = acquire(f"reports/{report}")
        # Half of the writers call admit() as the last release's package does, and the others
        # call it as plain SQL does. Both forms are tested, because they take their locks in
        # different orders.
        known = "WHERE epoch_guard.require_version(6) AND NOT epoch_guard.needs_bundles(%(c)s)"
        admit = f"SELECT * FROM epoch_guard.admit(%(c)s, %(s)s, %(i)s) {known * (number % 2)}"
        with psycopg.connect(server.url("app")) as db:
            db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ if number < 3 else None
            while not stop.is_set():
                intent = os.urandom(8).hex() if number % 4 > 1 else None
                db.execute(admit, {"c": grant["certificate"], "s": grant["scope"], "i": intent})
                db.execute("INSERT INTO entry (id) VALUES (%s)", [report])
                db.commit()

    def all_write() -> None:
        last = server.sql("SELECT coalesce(max(number), 0) FROM entry")[0][0]
        writing = f"SELECT count(DISTINCT id) FROM entry WHERE number > {last}"
        until(lambda: any(it.done() for it in plain) or server.sql(writing) == [(count,)])

    server = servers.empty(managed=False)
    steps = guard_sql(LAST_RELEASES_GUARD)
    chain = subprocess.check_output([os.environ["EPOCHCTL_BIN"], "key", "bundle"], text=True)
    server.sql(f"""CREATE SCHEMA epoch_guard AUTHORIZATION owner; SET ROLE owner; {steps}
        SELECT epoch_guard.pin('{os.environ["EPOCHD_TEST_PIN"]}'), epoch_guard.allow('app');
        SELECT epoch_guard.import_bundles('{chain}'); RESET ROLE; {TABLE}; {PROTECT}""")

    folders = [None, *[os.environ["EPOCHD_LAST_WHEEL"]] * 2]
    packages = [
        workers.start(
            "keeps_writing.py", server.url("app"), f"{report_id}-p{number}", package=folder
        )
        for number, folder in enumerate(folders)
    ]
    stop, count = threading.Event(), 6 + len(packages)
    with ThreadPoolExecutor(6) as pool:
        plain = [pool.submit(keep_writing, number) for number in range(6)]
        try:
            all_write()
            status = server.guard("install", "--deadline=60s")
            all_write()
        finally:
            stop.set()
        for writer in plain:
            writer.result()
    assert (status["version"], status["problems"]) == (epochctl("guard", "sql")["version"], [])
    assert "ERROR" not in (server.folder / "log").read_text()
    revisions = server.sql(
        "SELECT sum(revision) - (SELECT count(*) FROM entry) FROM epoch_guard.fences"
    )
    assert revisions == [(0,)]

    count, plain = len(packages), []
    server.stop().start()
    all_write()
