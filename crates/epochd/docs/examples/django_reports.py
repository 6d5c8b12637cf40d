"""A Django application whose table is protected: its model, a task, a view, and its admin."""

from __future__ import annotations

from typing import Any

import epochd
from django.contrib import admin
from django.db import connection, models, transaction
from django.http import HttpResponse

client = epochd.connect()  # opens no connection yet, so it can be made before a fork


class Report(models.Model):
    body: models.TextField[str, str] = models.TextField(default="")

    class Meta:
        app_label = "reports"


@epochd.fenced("reports/{id}", wait=30, client=client, barriers=[connection])
def append(id: int, line: str) -> None:
    report = Report.objects.get(pk=id)
    report.body += line
    with epochd.current_grant().transaction(connection):
        report.save()


def create(body: str) -> Report:
    with connection.cursor() as cursor:
        cursor.execute("SELECT nextval(pg_get_serial_sequence('reports_report', 'id'))")
        (id,) = cursor.fetchone()
    with client.grant(f"reports/{id}", barriers=[]) as g, g.transaction(connection):
        return Report.objects.create(pk=id, body=body)


def clear(request: object, id: int, revision: int) -> HttpResponse:
    """A view under ATOMIC_REQUESTS."""
    try:
        with client.grant(f"reports/{id}", wait=5, barriers=[]) as g:
            g.admit(connection, expected_revision=revision)
    except (epochd.Refused, epochd.GrantLost):
        transaction.set_rollback(True)
        return HttpResponse(status=409)
    Report.objects.filter(pk=id).update(body="")
    return HttpResponse(status=204)


class ReportAdmin(admin.ModelAdmin):  # type: ignore[type-arg]
    def save_model(self, request: Any, obj: Report, form: Any, change: bool) -> None:
        with client.grant(epochd.scope("reports/{id}", id=obj.pk), wait=5, barriers=[]) as g:
            g.admit(connection)  # the admin has begun a transaction
            obj.save(update_fields=form.changed_data)
