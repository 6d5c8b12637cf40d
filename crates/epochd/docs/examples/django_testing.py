"""Django's TransactionTestCase for a database with protected tables."""

from django.db import connection, transaction
from django.test import TransactionTestCase


class GuardedTransactionTestCase(TransactionTestCase):
    def _fixture_teardown(self) -> None:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SELECT epoch_guard.override('empty the test database')")
            super()._fixture_teardown()  # type: ignore[misc]
