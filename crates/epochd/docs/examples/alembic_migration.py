"""An Alembic revision that installs the guard, protects a table, and changes protected rows.

`guard.sql` lies beside it, and is the output of `epochctl guard sql --no-transaction`.
"""

import os
from pathlib import Path

from alembic import op
from sqlalchemy import text

revision = "guard"
down_revision = None


def upgrade() -> None:
    guard = Path(__file__).with_name("guard.sql").read_text()
    op.get_bind().exec_driver_sql(guard, execution_options={"no_parameters": True})
    op.execute(text("SELECT epoch_guard.pin(:pin)").bindparams(pin=os.environ["EPOCH_PIN"]))
    op.execute("SELECT epoch_guard.allow('app')")
    op.execute("SELECT epoch_guard.protect('report', 'reports/{id}')")
    # A data migration.
    op.execute("SELECT epoch_guard.override('trim the bodies')")
    op.execute("UPDATE report SET body = trim(body)")
