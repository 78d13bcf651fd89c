"""What publishers do alike for every log, however slow it is."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from bothends.brokers.contract import Outgoing
from bothends.brokers.log.broker import LogPublisher
from bothends.errors import Blame, PublishError

CONFIRMED_MAX = 4_000


class SlowLog:
    """Confirms at most so many records in the time that it is given."""

    def __init__(self) -> None:
        self.taken: list[Outgoing] = []

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        if len(records) > CONFIRMED_MAX:
            raise PublishError("not confirmed yet", blame=Blame.BROKER, reason="unavailable")
        self.taken += records
        return {}

    def close(self) -> None: ...


def test_a_slow_log_confirms_a_full_window_batch_by_batch() -> None:
    """A relay had 16 pages of 2,000 events in flight, and nothing was reported before all were confirmed. If that took longer
    than ten seconds, the relay took the publisher for broken, and sent all of them again, without end."""
    log: Any = SlowLog()
    publisher = LogPublisher(log)
    sent = [[Outgoing("t", b"k", b"%d" % (number * 2_000 + row), []) for row in range(2_000)] for number in range(16)]
    for number, records in enumerate(sent):
        publisher.send(number, records)
    found: list[int] = []
    for _ in range(16):
        found += [batch for batch, failures in publisher.poll(0.0) if not failures]
    assert found == list(range(16))
    assert log.taken == [record for records in sent for record in records]
    publisher.close(0.0)
