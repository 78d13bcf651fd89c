"""No mix of odd records, failures, limits and transactions out of time loses an event, doubles it or lets it be overtaken."""

from __future__ import annotations

import random
import shutil
from contextlib import closing
from pprint import pformat

import pytest

from bothends.stores import open_store
from tests.engine.models.streams import Player, Sent, Stream, draw_stream
from tests.engine.worker.conftest import Desk, prepared


@pytest.mark.slow
@pytest.mark.parametrize(("part", "count"), [(0, 15), *((part, 400) for part in range(1, 5))])
def test_drawn_streams_keep_the_promises(tmp_path, part, count):
    prepared(f"sqlite:///{tmp_path}/empty.db")
    for _ in range(count):
        seed = random.getrandbits(32) + part
        stream = draw_stream(random.Random(seed))
        shutil.copy(tmp_path / "empty.db", tmp_path / "shop.db")
        with closing(Desk(open_store(f"sqlite:///{tmp_path}/shop.db"))) as desk:
            try:
                Player(desk, stream).play()
            except Exception as error:
                error.add_note(f"draw_stream(Random({seed})):\n{pformat(stream, width=128)}")
                raise


def test_without_an_inbox_an_event_waits_behind_its_key_although_its_id_was_seen_with_another(tmp_path):
    sent = [Sent(0, "e0", "v", "b", "permanent", False), Sent(1, "e1", "w", "a", "", False), Sent(2, "e1", "v", "a", "", False)]
    batches = [(1, False, False), (20, False, False)]
    stream = Stream(sent, {"a": "batch", "b": "batch"}, "hold", inbox=False, on_dead=False, limit=None, batches=batches)
    prepared(f"sqlite:///{tmp_path}/shop.db")
    with closing(Desk(open_store(f"sqlite:///{tmp_path}/shop.db"))) as desk:
        Player(desk, stream).play()
