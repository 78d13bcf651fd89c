"""Extends Django's ``flush``, which only knows the tables of models. ``TransactionTestCase`` calls it after each test."""

from __future__ import annotations

from typing import Any

from django.core.management.commands import flush
from django.db import connections, transaction

from bothends.django.table_resets import empty


class Command(flush.Command):
    def handle(self, **options: Any) -> None:
        """Deletes the rows of bothends in the transaction that empties the models' tables, so only if that is confirmed."""
        connection = connections[options["database"]]
        plain = connection.ops.execute_sql_flush

        def execute(statements: list[str]) -> None:
            with transaction.atomic(connection.alias):
                plain(statements)
                empty(connection)

        vars(connection.ops)["execute_sql_flush"] = execute
        try:
            super().handle(**options)
        finally:
            del vars(connection.ops)["execute_sql_flush"]
