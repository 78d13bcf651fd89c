"""Reports where the content of an erased key remains, and for how long."""

from collections.abc import Iterator
from typing import NamedTuple

from bothends.admin.console import AdminDatabase
from bothends.base.config.resolving import need_source
from bothends.brokers.contract import KeepsUnreadRecords
from bothends.core.retention import CHECK_S
from bothends.core.times import rfc3339
from bothends.errors import ConfigError, PublishError
from bothends.features.erasure.search import ErasureKeySearch
from bothends.features.erasure.topic_search import ErasureTopicSearch
from bothends.stores.lost_events.kept_events import now_s

_DAY_S = 86_400.0


class UnerasedDataLocation(NamedTuple):
    """A place where erased content may remain, such as a broker's topic or a backup, and for how long."""

    what: str
    lasts: str
    topic: str | None = None
    until: str | None = None
    """The time by which the content is gone (RFC 3339), if the broker's settings determine one."""


def out_of_reach(search: ErasureKeySearch, *, has_erased: bool) -> list[UnerasedDataLocation]:
    """Returns the places where the key's content may remain after erasure. With ``has_erased``, first empties the write-ahead
    log of each SQLite database."""
    first = search.databases[0]
    at_s = first.ask(now_s(first.store.admin))
    places = [place for topic in search.topics.values() for place in _of_topic(search, topic, at_s)]
    for database in search.databases:
        places += _places_in_database(database, has_erased=has_erased)
    for service in search.console.app.services:
        if need_source(search.console.app.settings[service.name]) == "message":
            what = f"events of {service.name} that wait in the write-ahead log"
            places.append(UnerasedDataLocation(what, "a relay still publishes them"))
    consumers = [consumer for service in search.console.app.services for consumer in service.consumers.values()]
    if any(consumer.sequenced for consumer in consumers):
        places.append(UnerasedDataLocation("the key and its version in the table sequences", "until the consumer is forgotten"))
    for consumer in consumers:
        if consumer.replayable:
            what = f"the data that a replay of {consumer.name} would write to your tables again"
            places.append(UnerasedDataLocation(what, "as long as the broker has the events; erase it again after a replay"))
    return [
        *places,
        UnerasedDataLocation(
            "calls of Django tasks whose arguments do not contain the key, and all calls of Celery tasks",
            "until they are purged, or erased by their ids",
        ),
        UnerasedDataLocation("ids of messages, and names of ctx.once calls", "until they are purged"),
        UnerasedDataLocation(
            "results of inbox.add, and those of earlier releases, whose event is no longer in any table or topic",
            "until they are purged",
        ),
        UnerasedDataLocation(
            "responses stored for an Idempotency-Key, and results that inbox.add has stored under another id or source",
            "until they are purged",
        ),
        UnerasedDataLocation("results given with --effect to a redrive job that is still running", "until they are purged"),
        UnerasedDataLocation("backups, replicas' archives, logs and traces", "by their own retention"),
        UnerasedDataLocation(
            "your own tables, events with another key or none, and other applications' databases", "until you erase them there"
        ),
    ]


def _of_topic(search: ErasureKeySearch, topic: ErasureTopicSearch, at_s: float) -> Iterator[UnerasedDataLocation]:
    name = topic.topic
    if topic.is_cut:
        yield UnerasedDataLocation(
            f"results of inbox.add and of earlier releases for older events in {name}",
            "until purged; --newest reads further back",
            name,
        )
    if topic.readers and not topic.is_log and topic.error is None:
        yield UnerasedDataLocation(
            f"events in {name} that are no longer in any table, since a queue cannot be searched",
            "waiting events are still handled; outbox_keep prevents that",
            name,
        )
    may_have_key = topic.has_key or topic.is_cut or not topic.is_log or name in search.topics_of_rows
    if may_have_key and not topic.is_missing:
        lasts, keep_s = _retention(topic)
        until = None if keep_s is None else rfc3339(at_s + keep_s)
        yield UnerasedDataLocation(f"the broker's records in {name}", lasts, name, until)


def _retention(topic: ErasureTopicSearch) -> tuple[str, float | None]:
    """Returns how long the broker keeps a record that is published now: in words, and in seconds if there is a limit."""
    try:
        broker = topic.console.answering_broker(topic.service)
        window = broker.window(topic.topic)
    except ConfigError, PublishError:
        return "unknown: the broker cannot be queried", None
    if isinstance(broker, KeepsUnreadRecords) and (least_s := broker.keeps_read_s()) is not None:
        return f"for {_days(least_s)}, and until every group has read them", None
    if window.keep_s is None:
        least = f"for at least {_days(window.segment_s)}, " if window.segment_s else ""
        return f"{least}with no limit reported by the broker", None
    keep_s = window.keep_s + window.segment_s + CHECK_S
    if not broker.features.positions:
        return f"until each consumer has acknowledged them, at most for {_days(keep_s)}", keep_s
    return f"for up to {_days(keep_s)}; a quiet topic may keep its last records longer", keep_s


def _days(seconds: float) -> str:
    return f"{seconds / _DAY_S:.3g} d" if seconds >= _DAY_S else f"{seconds / 3600:.2g} h"


def _places_in_database(database: AdminDatabase, *, has_erased: bool) -> Iterator[UnerasedDataLocation]:
    name = database.name
    if database.store.dialect.has_server:
        yield UnerasedDataLocation(
            f"old row versions in the database of {name}", "until VACUUM has run and their space is used again"
        )
        yield UnerasedDataLocation(
            f"the write-ahead log of {name}", "until it is recycled, which replication slots and archiving can delay"
        )
        return
    yield UnerasedDataLocation(f"free space in the file of {name}, unless SQLite has secure_delete", "until you run VACUUM")
    if has_erased and not database.ask(database.store.erasure.empty_log()):
        yield UnerasedDataLocation(
            f"the write-ahead log of {name}, which a reader uses", "until you run this command without that reader"
        )
