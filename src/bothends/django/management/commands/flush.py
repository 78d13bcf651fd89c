"""Extends Django's ``flush``, which only knows the tables of models. ``TransactionTestCase`` calls it after each test."""

from __future__ import annotations

from typing import Any

from django.core.management.commands import flush
from django.db import connections, transaction

from bothends.django.tables import empty_tables


class Command(flush.Command):
    def handle(self, **options: Any) -> None:
        """Runs Django's ``flush``, and deletes the rows of bothends in the same transaction. So they are only deleted if the
        user confirms the flush."""
        connection = connections[options["database"]]
        original_flush = connection.ops.execute_sql_flush

        def execute(statements: list[str]) -> None:
            with transaction.atomic(connection.alias):
                original_flush(statements)
                empty_tables(connection)

        vars(connection.ops)["execute_sql_flush"] = execute
        try:
            super().handle(**options)
        finally:
            del vars(connection.ops)["execute_sql_flush"]
