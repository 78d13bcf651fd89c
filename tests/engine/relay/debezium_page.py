"""Follows docs/reference/debezium.md on one database."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlsplit

import psycopg

from tests.docs.pages import ROOT, blocks

BLOCKS = blocks(ROOT / "docs" / "reference" / "debezium.md")


def slot_of(database: str) -> str:
    """Slots belong to the server: the database's name makes it the test's own."""
    return urlsplit(database).path[1:]


def follow(database: str, *files: str) -> None:
    """Runs the page's SQL blocks of these names."""
    with psycopg.connect(database, autocommit=True) as connection:
        for file in files:
            (text,) = [block.text for block in BLOCKS if block.file == file]
            connection.execute(text.replace("shop_debezium", slot_of(database)).encode())


def sql(database: str, text: str) -> Any:
    """Runs one statement, and returns its first value if it has one."""
    with psycopg.connect(database, autocommit=True) as connection:
        cursor = connection.execute(text.encode())
        return cursor.fetchall()[0][0] if cursor.description else None


def waiting(database: str) -> int:
    return int(sql(database, "select count(*) from bothends.debezium_outbox"))
