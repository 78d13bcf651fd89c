"""Reads records of a topic without a consumer group."""

from collections.abc import Iterator

from bothends.brokers.contract import Broker, Lag
from bothends.errors import PositionLost
from bothends.message import Record

_PAGE = 500
_SURPLUS = 4
"""``newest`` stops reading a range once its surplus of records is this many times the number that was asked for."""


def pages(broker: Broker, topic: str, partition: int, begin: int, end: int) -> Iterator[list[Record]]:
    """Yields the records of one partition from offset ``begin`` up to, but excluding, ``end``, in pages of at most 500."""
    while begin < end:
        records = broker.read(topic, partition=partition, offset=begin, max_records=min(_PAGE, end - begin))
        page = [record for record in records if record.origin.offset < end]
        if not page:
            return
        yield page
        begin = page[-1].origin.offset + 1


def newest(broker: Broker, topic: str, most: int) -> Iterator[list[Record]]:
    """Yields the ``most`` newest records of each partition, in pages. If offsets have gaps that the broker does not report,
    earlier ranges are read after later ones, and the last range may add extra records. Raises PublishError."""
    for lag in broker.lag("bothends-reader", [topic]):
        wanted = most
        width = most
        end = lag.high
        while wanted > 0 and end > lag.low:  # the width doubles, so there are fewer than 64 rounds
            begin = lag.back(end, width)
            for page in pages(broker, topic, lag.partition, begin, end):
                wanted -= len(page)
                yield page
                if wanted <= -_SURPLUS * most:
                    break
            width = 2 * width
            end = begin


def has_unread(broker: Broker, lag: Lag, end: int) -> bool:
    """Returns whether a record lies between the group's position and the offset ``end``. Comparing offsets is not enough: while
    no worker runs, the position does not pass the marker of a Kafka transaction or its aborted records."""
    position = max(lag.position, lag.low)
    if position >= min(end, lag.high):
        return False
    try:
        records = broker.read(lag.topic, partition=lag.partition, offset=position, max_records=1)
    # The records have just expired. The next lag report has the new ``low``.
    except PositionLost:
        return True
    return bool(records) and records[0].origin.offset < end
