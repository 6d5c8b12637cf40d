"""These tests run under Django's own test runner.

`test_frameworks.py` creates the project for them.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

from django.contrib.admin import AdminSite
from django.db import DatabaseError, connection, transaction
from django.http import HttpResponse
from django.test import TestCase
from django.test.utils import CaptureQueriesContext
from django.urls import path
from django_reports import Report, ReportAdmin, append, clear, client, create
from django_testing import GuardedTransactionTestCase
from support import holder_of

import epochd


def view(request: object, id: int) -> HttpResponse:
    """A view that Django wraps in a transaction, because of ATOMIC_REQUESTS."""
    with client.grant(f"reports/{id}", wait=30, barriers=[]) as g:
        g.admit(connection)
    Report.objects.filter(pk=id).update(body="by the view")
    return HttpResponse(holder_of(g.scope) or "")


def careless_view(request: object, id: int) -> HttpResponse:
    with suppress(epochd.Refused), client.grant(f"reports/{id}", wait=30, barriers=[]) as g:
        g.admit(connection, expected_revision=7)
    return HttpResponse(status=409)


urlpatterns = [
    path("<int:id>", view),
    path("<int:id>/careless", careless_view),
    path("<int:id>/clear/<int:revision>", clear),
]


def body_of(report: Report) -> str:
    return Report.objects.get(pk=report.pk).body


class InATestsTransaction(TestCase):
    report: Report

    @classmethod
    def setUpTestData(cls) -> None:
        cls.report = create("a")

    def test_each_block_gives_its_scope_back(self) -> None:
        append(self.report.pk, "b")
        with client.grant(f"reports/{self.report.pk}", barriers=[connection]) as g:
            g.admit(connection)
        append(self.report.pk, "c")
        self.assertEqual(body_of(self.report), "abc")
        self.assertTrue(self.client.get(f"/{self.report.pk}").content)
        append(self.report.pk, "!")

    def test_a_refusal_leaves_the_tests_data(self) -> None:
        with client.grant(f"reports/{self.report.pk}", wait=30, barriers=[]) as g:
            stale = g.transaction(connection, expected_revision=7)
            with self.assertRaises(epochd.RevisionMismatch), stale:
                pass
        self.assertEqual(body_of(self.report), "a")


class WithCommits(GuardedTransactionTestCase):
    def test_a_request_keeps_its_scope_until_it_commits(self) -> None:
        report = create("a")
        self.assertTrue(self.client.get(f"/{report.pk}").content)
        append(report.pk, "!")
        self.assertEqual(body_of(report), "by the view!")
        with self.assertRaisesRegex(DatabaseError, "not admitted"):
            report.save()

    def test_a_view_that_catches_a_refusal_must_mark_the_request_for_rollback(self) -> None:
        report = create("a")
        with self.assertRaisesRegex(DatabaseError, "guard refused this transaction"):
            self.client.get(f"/{report.pk}/careless")
        self.assertEqual(self.client.get(f"/{report.pk}/clear/7").status_code, 409)
        self.assertEqual(self.client.get(f"/{report.pk}/clear/1").status_code, 204)

    def test_the_admin_saves_only_what_was_edited(self) -> None:
        report = create("a")
        report.body = "edited"
        with transaction.atomic():
            form = SimpleNamespace(changed_data=["body"])
            ReportAdmin(Report, AdminSite()).save_model(None, report, form, True)
        self.assertEqual(body_of(report), "edited")

    def test_a_caught_refusal_fails_the_commit_and_shows_no_certificate(self) -> None:
        report, committed = create("a"), []
        with client.grant(f"reports/{report.pk}", barriers=[]) as old:
            pass
        append(report.pk, "b")
        fails = self.assertRaisesRegex(DatabaseError, "guard refused this transaction")
        with CaptureQueriesContext(connection) as queries, fails, transaction.atomic():
            transaction.on_commit(lambda: committed.append(True))
            with self.assertRaises(epochd.Superseded), transaction.atomic():
                old.admit(connection)
        self.assertEqual(committed, [])
        log = Path(os.environ["EPOCHD_TEST_POSTGRES_LOG"]).read_text()
        self.assertFalse(old.certificate[-40:] in f"{log}{queries.captured_queries}")

    def test_without_autocommit_a_block_still_commits(self) -> None:
        report = create("a")
        transaction.set_autocommit(False)
        try:
            append(report.pk, body_of(report))
            transaction.rollback()
            self.assertEqual(body_of(report), "aa")
        finally:
            transaction.rollback()
            transaction.set_autocommit(True)

    def test_a_model_instance_is_no_part_of_a_scope(self) -> None:
        with self.assertRaisesRegex(epochd.UsageError, "add .pk"):
            epochd.scope("reports/{report}", report=Report(pk=1))
