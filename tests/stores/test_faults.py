"""What drivers' errors mean: real error classes with real codes."""

from __future__ import annotations

import sqlite3

import psycopg
import pytest

from bothends.stores.faults import DatabaseErrorKind, fault_of


@pytest.mark.parametrize(
    ("code", "fault"),
    [
        ("40001", DatabaseErrorKind.CONTENTION),
        ("40P01", DatabaseErrorKind.CONTENTION),
        ("55P03", DatabaseErrorKind.CONTENTION),
        ("25P03", DatabaseErrorKind.TIMED_OUT),
        ("57014", DatabaseErrorKind.TIMED_OUT),
        ("08006", DatabaseErrorKind.UNAVAILABLE),
        ("57P01", DatabaseErrorKind.UNAVAILABLE),
        ("57P03", DatabaseErrorKind.UNAVAILABLE),
        ("53100", DatabaseErrorKind.UNAVAILABLE),  # the disk is full: no message is to blame, and there will be room again
        ("53300", DatabaseErrorKind.UNAVAILABLE),
        ("58030", DatabaseErrorKind.UNAVAILABLE),
        ("23505", DatabaseErrorKind.OTHER),
        ("42P01", DatabaseErrorKind.OTHER),
        ("22012", DatabaseErrorKind.OTHER),
    ],
)
def test_codes_of_postgresql(code: str, fault: DatabaseErrorKind) -> None:
    assert fault_of(psycopg.errors.lookup(code)("it says so")) is fault


def test_a_server_that_never_answered_has_no_code() -> None:
    assert fault_of(psycopg.OperationalError("connection refused")) is DatabaseErrorKind.UNAVAILABLE
    assert fault_of(ValueError("of the handler")) is None


@pytest.mark.parametrize(
    ("code", "fault"),
    [
        (sqlite3.SQLITE_BUSY, DatabaseErrorKind.CONTENTION),
        (sqlite3.SQLITE_BUSY_SNAPSHOT, DatabaseErrorKind.CONTENTION),
        (sqlite3.SQLITE_FULL, DatabaseErrorKind.UNAVAILABLE),
        (sqlite3.SQLITE_IOERR_WRITE, DatabaseErrorKind.UNAVAILABLE),
        (sqlite3.SQLITE_CANTOPEN, DatabaseErrorKind.UNAVAILABLE),
        (sqlite3.SQLITE_CONSTRAINT_UNIQUE, DatabaseErrorKind.OTHER),
    ],
)
def test_codes_of_sqlite(code: int, fault: DatabaseErrorKind) -> None:
    error = sqlite3.OperationalError("it says so")
    error.sqlite_errorcode = code
    assert fault_of(error) is fault
