"""What drivers' errors mean: real error classes with real codes."""

from __future__ import annotations

import sqlite3

import psycopg
import pytest

from bothends.stores.faults import StoreFault, fault_of


@pytest.mark.parametrize(
    ("code", "fault"),
    [
        ("40001", StoreFault.CONTENTION),
        ("40P01", StoreFault.CONTENTION),
        ("55P03", StoreFault.CONTENTION),
        ("25P03", StoreFault.TIMED_OUT),
        ("57014", StoreFault.TIMED_OUT),
        ("08006", StoreFault.UNAVAILABLE),
        ("57P01", StoreFault.UNAVAILABLE),
        ("57P03", StoreFault.UNAVAILABLE),
        ("53100", StoreFault.UNAVAILABLE),  # the disk is full: no message is to blame, and there will be room again
        ("53300", StoreFault.UNAVAILABLE),
        ("58030", StoreFault.UNAVAILABLE),
        ("23505", StoreFault.OTHER),
        ("42P01", StoreFault.OTHER),
        ("22012", StoreFault.OTHER),
    ],
)
def test_codes_of_postgresql(code: str, fault: StoreFault) -> None:
    assert fault_of(psycopg.errors.lookup(code)("it says so")) is fault


def test_a_server_that_never_answered_has_no_code() -> None:
    assert fault_of(psycopg.OperationalError("connection refused")) is StoreFault.UNAVAILABLE
    assert fault_of(ValueError("of the handler")) is None


@pytest.mark.parametrize(
    ("code", "fault"),
    [
        (sqlite3.SQLITE_BUSY, StoreFault.CONTENTION),
        (sqlite3.SQLITE_BUSY_SNAPSHOT, StoreFault.CONTENTION),
        (sqlite3.SQLITE_FULL, StoreFault.UNAVAILABLE),
        (sqlite3.SQLITE_IOERR_WRITE, StoreFault.UNAVAILABLE),
        (sqlite3.SQLITE_CANTOPEN, StoreFault.UNAVAILABLE),
        (sqlite3.SQLITE_CONSTRAINT_UNIQUE, StoreFault.OTHER),
    ],
)
def test_codes_of_sqlite(code: int, fault: StoreFault) -> None:
    error = sqlite3.OperationalError("it says so")
    error.sqlite_errorcode = code
    assert fault_of(error) is fault
