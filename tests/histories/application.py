"""The application of every history: ``shop`` adds events, and each handler of ``stock`` writes one row for each of them."""

import sys
from dataclasses import dataclass, make_dataclass, replace
from datetime import datetime, timedelta
from types import ModuleType

from bothends import ForeignJson, Limit, Permanent, Retry, Service, Unavailable, event
from tests.histories import payments, trips
from tests.histories.clock import DAY_S, HOUR_S

MODULE = "histories_application"
RETENTION_S, INBOX_KEEP_S, OUTBOX_KEEP_S = 7 * DAY_S, 9 * DAY_S, 30 * DAY_S
KEYS = ("key-1", "key-4")
"""They are in different partitions."""
TOPIC_OF = {"placed": "orders", "cancelled": "orders", "noted": "orders", "paid": "payments", "disputed": "payments"}
TYPE_OF = {
    "reserve": "placed",
    "refund": "cancelled",
    "note": "noted",
    "thank": "paid",
    "freeze": "disputed",
    "count": "placed",
}
"""Each handler function that a release can have, with the type of its events."""
CLASS_OF = {
    type_: event(type_, key="key", topic=topic)(make_dataclass(type_.title(), [("key", str), ("label", str)]))
    for type_, topic in TOPIC_OF.items()
}
TABLES = {"shop": "orders (label text)", "stock": "effects (label text, handler text, consumer text, has_inbox integer)"}
REJECTIONS = "rejections (label text, consumer text, name text)"
"""The table of ``stock`` in which each call of ``on_dead`` writes a row."""


@dataclass(frozen=True)
class Consumer:
    first_name: str
    handlers: tuple[str, ...]
    start: str | datetime = "earliest"
    inbox: bool = True
    has_format: bool = False
    is_renamed: bool = False
    is_limited: bool = False

    @property
    def name(self):
        return f"new-{self.first_name}" if self.is_renamed else self.first_name

    @property
    def full_name(self):
        return f"stock.{self.name}"

    @property
    def group(self):
        return f"stock.{self.first_name}"

    @property
    def verifies(self):
        return self.inbox and not self.has_format

    @property
    def topics(self):
        return sorted({TOPIC_OF[TYPE_OF[handler]] for handler in self.handlers})


@dataclass(frozen=True)
class Release:
    consumers: tuple[Consumer, ...] = (Consumer("orders", ("reserve", "refund")), Consumer("mails", ("thank",)))
    keeps: bool = True
    suffix: str = ""
    """Ends the name of the function ``refund``."""
    has_saga: bool = False
    has_payments: bool = False

    @property
    def cashier(self):
        """The full name of the consumer of payments."""
        return payments.RENAMED_CONSUMER if self.consumer("orders").is_renamed else payments.CONSUMER

    @property
    def saga(self):
        """Its full name. It is renamed together with ``orders``."""
        return trips.RENAMED_SAGA if self.consumer("orders").is_renamed else trips.SAGA

    def consumer(self, first_name):
        return next((one for one in self.consumers if one.first_name == first_name), None)

    def consumer_of(self, handler):
        return next((one for one in self.consumers if handler in one.handlers), None)

    def with_consumer(self, consumer):
        """Adds or replaces it. One without handlers is removed."""
        by_name = {one.first_name: one for one in (*self.consumers, consumer)}
        return replace(self, consumers=tuple(one for one in by_name.values() if one.handlers))

    def with_handler(self, handler, consumer):
        return self.with_consumer(replace(consumer, handlers=(*consumer.handlers, handler)))

    def without_handler(self, handler):
        consumer = self.consumer_of(handler)
        return self.with_consumer(replace(consumer, handlers=tuple(one for one in consumer.handlers if one != handler)))


def declare(release, urls, failures, runs, provider):
    """Makes ``release`` the code of commands and new processes. ``failures`` has, by label, what an event's handler raises.
    ``runs`` counts the calls of handlers, by the consumer's first name and the key. ``provider`` has the payments, by key."""
    module = sys.modules[MODULE] = ModuleType(MODULE)
    vars(module).update(CLASS_OF)
    keep = timedelta(seconds=OUTBOX_KEEP_S) if release.keeps else None
    module.shop = Service("shop", database=urls["shop"], broker=urls["broker"], outbox_keep=keep, relay_source="poll")
    module.stock = Service("stock", database=urls["stock"], broker=urls["broker"], relay_source="poll")
    for one in release.consumers:
        consumer = module.stock.consumer(
            one.name,
            start=None if one.start == "earliest" else one.start,
            aliases=[one.first_name] if one.is_renamed else [],
            inbox=one.inbox,
            inbox_keep=timedelta(seconds=INBOX_KEEP_S) if one.inbox else None,
            format=ForeignJson(id="id", type_field="type") if one.has_format else None,
            retry=Retry(first_s=HOUR_S, cap_s=HOUR_S),
            concurrency=1,
            replayable=True,
            limit=Limit("each-key", rate="2/s", running=1, by="key") if one.is_limited else None,
        )
        for handler in one.handlers:
            function = _function(handler, one, failures, runs)
            function.__qualname__ = handler + (release.suffix if handler == "refund" else "")
            consumer.handle(CLASS_OF[TYPE_OF[handler]])(function)
            consumer.on_dead(CLASS_OF[TYPE_OF[handler]])(_rejection(one.first_name))
    if release.has_saga:
        trips.declare(module, release.saga, failures, timedelta(seconds=INBOX_KEEP_S))
    if release.has_payments:
        payments.declare(module, release, provider, timedelta(seconds=INBOX_KEEP_S))
    return module


def _function(handler, consumer, failures, runs):
    def handle(happened, ctx):
        runs[consumer.first_name, happened.key] += 1
        if happened.label in failures:
            raise failures[happened.label]("its cause is not mended yet")
        insert = f"insert into effects select '{happened.label}', '{handler}', '{consumer.first_name}', {int(consumer.inbox)}"
        if not consumer.inbox:  # "your handler must detect duplicates"
            insert += f" where not exists (select 1 from effects where label = '{happened.label}' and handler = '{handler}')"
        ctx.connection.execute(insert)

    return handle


def _rejection(consumer):
    def reject(happened, ctx):
        name = f"{ctx.message.source} {ctx.message.id}"  # ``format=`` may give the same event another one
        ctx.connection.execute(f"insert into rejections select '{happened.label}', '{consumer}', '{name}'")

    return reject


FOR_GOOD, FOR_NOW = Permanent, TimeoutError
"""The values of ``failures``: a dead letter at once, or a retry in an hour."""


def unavailable(text):
    """Another value of ``failures``: a system is down, and is to be asked again in an hour."""
    return Unavailable(text, retry_after=HOUR_S)
