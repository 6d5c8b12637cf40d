"""A Django migration that installs the guard, protects a table, and changes protected rows.

`guard.sql` lies beside it, and is the output of `epochctl guard sql --no-transaction`.
"""

import os
from pathlib import Path

from django.db import migrations

GUARD = Path(__file__).with_name("guard.sql").read_text()


class Migration(migrations.Migration):
    dependencies = [("reports", "0001_initial")]
    operations = [
        migrations.RunSQL([GUARD]),
        migrations.RunSQL([("SELECT epoch_guard.pin(%s)", [os.environ["EPOCH_PIN"]])]),
        migrations.RunSQL("SELECT epoch_guard.allow('app')"),
        migrations.RunSQL("SELECT epoch_guard.protect('reports_report', 'reports/{id}')"),
        # A data migration.
        migrations.RunSQL("SELECT epoch_guard.override('trim the bodies')"),
        migrations.RunSQL("UPDATE reports_report SET body = trim(body)"),
    ]
