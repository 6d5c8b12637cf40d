"""Runs the examples of the page "Django and SQLAlchemy" with Django's and Alembic's commands."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import alembic.command
import alembic.config
import django
import psycopg
import pytest
import sqlalchemy_reports
from databases import django_database, engine_of
from sqlalchemy.orm import Session
from support import EXAMPLES, PATIENCE, TESTS

import epochd

MIGRATION = """from django.db import migrations, models
class Migration(migrations.Migration):
    dependencies = {}
    operations = [{}]
"""
CREATE = """migrations.CreateModel("Report", [
    ("id", models.BigAutoField(primary_key=True)), ("body", models.TextField(default=""))])"""
ALEMBIC_ENV = """from alembic import context
with context.config.attributes["engine"].connect() as connection:
    context.configure(connection)
    with context.begin_transaction():
        context.run_migrations()
"""


def run(*command: str, **options: Path) -> subprocess.CompletedProcess[str]:
    paths = filter(None, [os.environ.get("PYTHONPATH"), str(EXAMPLES), str(TESTS)])
    return subprocess.run(
        command,
        cwd=options.get("cwd"),
        env={**os.environ, "PYTHONPATH": os.pathsep.join(paths)},
        capture_output=True,
        text=True,
        timeout=2 * PATIENCE,
        check=False,
    )


def write_guard_sql(folder: Path) -> None:
    printed = run(os.environ["EPOCHCTL_BIN"], "guard", "sql", "--no-transaction")
    (folder / "guard.sql").write_text(printed.stdout)


@pytest.fixture(autouse=True)
def pin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("EPOCH_PIN", os.environ["EPOCHD_TEST_PIN"])


class Project:
    """A Django project with the examples' application."""

    def __init__(self, folder: Path, url: str, driver: str) -> None:
        self._folder = folder
        self.migrations = folder / "reports/migrations"
        self.migrations.mkdir(parents=True)
        (self.migrations / "__init__.py").touch()
        (self.migrations / "0001_initial.py").write_text(MIGRATION.format([], CREATE))
        shutil.copy(EXAMPLES / "django_migration.py", self.migrations / "0002_guard.py")
        write_guard_sql(self.migrations)
        (folder / "reports/models.py").write_text("from django_reports import Report")
        settings = {
            "DATABASES": {"default": {**django_database(url), "ATOMIC_REQUESTS": True}},
            "DEFAULT_AUTO_FIELD": "django.db.models.BigAutoField",
            "INSTALLED_APPS": ["reports"],
            "ROOT_URLCONF": "django_cases",
            "SECRET_KEY": "test",
        }
        # Hide the other driver, because Django uses psycopg2 only if it cannot import psycopg.
        hidden = "psycopg" if driver == "psycopg2" else "psycopg2"
        lines = [f"import sys; sys.modules[{hidden!r}] = None", f"globals().update({settings})"]
        (folder / "settings.py").write_text("\n".join(lines))

    def manage(self, *arguments: str) -> None:
        ran = run(
            sys.executable, "-m", "django", *arguments, "--settings=settings", cwd=self._folder
        )
        assert ran.returncode == 0, ran.stderr


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_djangos_runner_makes_a_guarded_test_database_and_passes_its_cases(
    tmp_path: Path, empty_url: str, driver: str
) -> None:
    Project(tmp_path, empty_url, driver).manage("test", "--noinput", "django_cases")


def test_removing_the_templates_field_leaves_the_table_closed_and_the_status_bad(
    client: epochd.Client, tmp_path: Path, empty_url: str
) -> None:
    def status() -> subprocess.CompletedProcess[str]:
        return run(os.environ["EPOCHCTL_BIN"], "guard", "status", "--database", empty_url)

    project = Project(tmp_path, empty_url, "psycopg")
    operations = """
        migrations.RunSQL("SELECT epoch_guard.protect('reports_report', 'reports/{body}')"),
        migrations.RemoveField("Report", "body")"""
    removal = MIGRATION.format([("reports", "0002_guard")], operations)
    if django.VERSION >= (6,):
        # Django 6 drops the column without CASCADE, so the migration itself fails.
        (project.migrations / "0003_remove.py").write_text(removal)
        with pytest.raises(AssertionError, match="epoch_protect_update"):
            project.manage("migrate")
        drop = 'RunSQL("ALTER TABLE reports_report DROP body CASCADE")'
        removal = removal.replace('RemoveField("Report", "body")', drop)
    (project.migrations / "0003_remove.py").write_text(removal)
    project.manage("migrate")
    with psycopg.connect(empty_url, autocommit=True) as db:
        with pytest.raises(psycopg.Error, match="was dropped") as refused:
            db.execute("UPDATE reports_report SET id = id")
        assert refused.value.sqlstate == "ZE008"
        bad = status()
        assert bad.returncode == 1 and "reports_report are gone" in bad.stdout
        db.execute("SELECT epoch_guard.protect('reports_report', 'reports/{id}')")
        with client.grant("reports/0") as g, g.transaction(db):
            db.execute("INSERT INTO reports_report VALUES (0)")


@pytest.mark.usefixtures("client")
def test_alembic_installs_the_guard_and_changes_rows_and_a_session_writes(
    tmp_path: Path, empty_url: str, report_id: str
) -> None:
    (tmp_path / "versions").mkdir()
    (tmp_path / "env.py").write_text(ALEMBIC_ENV)
    shutil.copy(EXAMPLES / "alembic_migration.py", tmp_path / "versions")
    write_guard_sql(tmp_path / "versions")
    engine = engine_of(empty_url)
    config = alembic.config.Config(attributes={"engine": engine})
    config.set_main_option("script_location", str(tmp_path))
    sqlalchemy_reports.Base.metadata.create_all(engine)
    with psycopg.connect(empty_url, autocommit=True) as db:
        db.execute("INSERT INTO report VALUES (%s, ' a ')", [report_id])
        alembic.command.upgrade(config, "head")
        with Session(engine) as session, session.begin():
            sqlalchemy_reports.append(session, report_id, "b")
        assert db.execute("SELECT body FROM report").fetchall() == [("ab",)]
        reasons = db.execute("SELECT reason FROM epoch_guard.overrides").fetchall()
        assert reasons == [("trim the bodies",)]
        with pytest.raises(psycopg.Error, match="not admitted"):
            db.execute("UPDATE report SET body = ''")
