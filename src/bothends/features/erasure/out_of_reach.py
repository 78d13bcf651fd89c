"""Reports where the content of an erased key remains, and for how long."""

from collections.abc import Iterator

from bothends.admin.console import AdminDatabase
from bothends.base.config.resolving import need_source
from bothends.brokers.contract import KeepsUnreadRecords
from bothends.core.retention import CHECK_S
from bothends.core.times import rfc3339
from bothends.errors import ConfigError, PublishError
from bothends.features.erasure.result import UnerasedDataLocation
from bothends.features.erasure.search import ErasureKeySearch
from bothends.features.erasure.topic_search import ErasureTopicSearch
from bothends.stores.lost_events.kept_events import now_s

_DAY_S = 86_400.0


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
    staying = {topic.topic for topic in search.topics.values() if topic.matches and topic.access.blanker is None}
    for consumer in consumers:
        if not consumer.inbox and staying.intersection(consumer.topics):
            what = f"the data that {consumer.name}, which has no inbox, would write again after a reset or a first start"
            places.append(UnerasedDataLocation(what, "as long as the broker has the events"))
    if any(topic.has_key and topic.access.blanker for topic in search.topics.values()):
        what = "old versions of the blanked records in the broker's files and write-ahead log"
        places.append(UnerasedDataLocation(what, "until their space is used again"))
    places += [
        UnerasedDataLocation(f"all events in {name}", "they were to be kept", name) for name in sorted(search.target.kept)
    ]
    return [
        *places,
        UnerasedDataLocation(
            "calls of Django and Celery tasks that do not contain the key as text, and what Celery itself stores",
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
            "your own tables, events with another key or an unknown cause, and other applications' databases",
            "until you erase them there",
        ),
    ]


def _of_topic(search: ErasureKeySearch, topic: ErasureTopicSearch, at_s: float) -> Iterator[UnerasedDataLocation]:
    name = topic.topic
    if any(not record.names for record in topic.matches.values()) and topic.access.blanker is None:
        yield UnerasedDataLocation(f"records without an id in {name}", "a new consumer or a reset still reads them", name)
    if topic.readers and not topic.is_log and topic.error is None:
        yield UnerasedDataLocation(
            f"events in {name} that are no longer in any table, since a queue cannot be searched",
            "waiting events are still handled; outbox_keep prevents that",
            name,
        )
    may_have_key = topic.has_key or topic.is_cut or not topic.is_log or name in search.topics_of_rows
    is_blanked = topic.access.blanker is not None and topic.is_log and not topic.is_cut
    if may_have_key and not topic.is_missing and not is_blanked:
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
