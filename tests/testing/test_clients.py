"""Clients are watched wherever a module holds them."""

from __future__ import annotations

import socket
import sys
import threading
from types import ModuleType
from typing import Any

import confluent_kafka
import psycopg
import pytest

from bothends.testing.clients import replace_connect, watched
from bothends.testing.guard import OutsideRefused, SideEffectGuardForTests

pytestmark = pytest.mark.slow


def test_a_copy_of_connect_made_while_it_was_replaced_is_replaced_as_well(monkeypatch: pytest.MonkeyPatch) -> None:
    def saying(text: str) -> Any:
        def make(_: Any) -> Any:
            def connect(cls: Any, conninfo: str = "", **options: Any) -> str:
                return text

            return connect

        return make

    late: Any = ModuleType("imported_late")
    with monkeypatch.context() as first:
        replace_connect({psycopg.Connection: saying("first")}, first.setattr)
        late.connect = psycopg.connect
        monkeypatch.setitem(sys.modules, late.__name__, late)
    with monkeypatch.context() as second:
        replace_connect({psycopg.Connection: saying("second")}, second.setattr)
        connects: list[Any] = [psycopg.connect, late.connect]
        assert [connect() for connect in connects] == ["second", "second"]


class Counting(confluent_kafka.Producer):  # type: ignore[misc]
    pass


made: Any = None


def test_guards_end_in_any_order(nowhere: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A ``Scenario`` ends when it is collected, and another one, or an exploration, may have begun meanwhile."""
    plain = confluent_kafka.Producer, psycopg.connect, socket.socket.send, threading.Thread.start
    monkeypatch.setitem(globals(), "made", Counting({"bootstrap.servers": nowhere, "log_level": 0}))
    first, second = watched(SideEffectGuardForTests()), watched(guard := SideEffectGuardForTests())
    first.__enter__()
    second.__enter__()
    first.__exit__(None, None, None)
    other = f"postgresql://{nowhere}"
    with guard.up():
        for ask in (lambda: made.produce("topic"), lambda: confluent_kafka.Producer({}), lambda: psycopg.connect(other)):
            with pytest.raises(OutsideRefused):
                ask()
    second.__exit__(None, None, None)
    assert (confluent_kafka.Producer, psycopg.connect, socket.socket.send, threading.Thread.start) == plain
    assert type(made) is Counting
