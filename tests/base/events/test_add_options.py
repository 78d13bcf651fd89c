"""``add`` names its options once for a context and once for a connection. Neither list may lack one."""

import sqlite3
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

from bothends import Context, InvalidEvent
from bothends.outbox import Outbox


def test_add_passes_on_every_option(monkeypatch: pytest.MonkeyPatch) -> None:
    options: dict[str, Any] = {name: object() for name in Outbox.add.__kwdefaults__ or ()}
    refuse = Mock(side_effect=InvalidEvent("far enough"))
    monkeypatch.setattr("bothends.outbox.outbox_row", refuse)
    monkeypatch.setattr(Context, "_add", refuse)
    with closing(sqlite3.connect(":memory:")) as connection:
        for tx in (connection, Context.__new__(Context)):
            with pytest.raises(InvalidEvent, match="far enough"):
                Outbox(service="shop", source="shop").add(tx, {}, **options)
            assert refuse.call_args.kwargs == options
