"""Finds the events that a consumer has handled, and that a replay cannot repeat because the broker no longer has them.

Offsets do not show every loss: compaction leaves the first offset alone, and a recreated topic begins at 0 again. So the inbox
is compared with the records themselves. Every cause of loss takes old events, so the oldest inbox rows are checked.
"""

from collections.abc import Callable, Iterator, Sequence

from bothends.admin.resets import PartitionOffsetChange
from bothends.brokers.contract import Broker
from bothends.engine.repairs.topic_records import pages
from bothends.message import Record

Name = tuple[str, str]
_FIRST_WIDTH = 500


def find_gone(
    broker: Broker,
    partitions: Sequence[PartitionOffsetChange],
    handled: Sequence[Name],
    names_in: Callable[[list[Record]], list[Name]],
) -> list[Name]:
    """Returns those of the ``handled`` events that are in no partition. Stops reading once all of them are found."""
    unseen = set(handled)
    for span in _spans(partitions):
        for page in pages(broker, *span) if unseen else ():
            unseen.difference_update(names_in(page))
            if not unseen:
                return []
    return [name for name in handled if name in unseen]


def _spans(partitions: Sequence[PartitionOffsetChange]) -> Iterator[tuple[str, int, int, int]]:
    """Yields ranges of offsets that cover all partitions, those nearest to the start of the replay first. An event that was
    handled after that start may have been published before it."""
    near = 0
    far = _FIRST_WIDTH
    while any(to + near < lag.high or to - near > lag.low for lag, to in partitions):  # ``far`` doubles
        for lag, to in partitions:
            yield lag.topic, lag.partition, to + near, min(to + far, lag.high)
            yield lag.topic, lag.partition, max(to - far, lag.low), to - near
        near, far = far, 2 * far
