"""Both ends in this process: the service ``shop`` keeps what it publishes, ``stock`` consumes it, and the broker between them
loses what the test says. Relays, workers and commands are the real ones; only their intervals are short."""

import asyncio
import io
import json
import shlex
import sys
import threading
from contextlib import closing, contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from datetime import timedelta
from types import ModuleType

from bothends import Service, cli, event, running
from bothends.base.codecs import manifests, resent
from bothends.brokers import open_broker
from bothends.demo.lossy_relay import DemoLossyPublisher
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.runtime.assembly import RelayAndWorkerBuilder
from bothends.stores import open_store, schema
from bothends.stores.steps import Sql
from tests.waiting import HANG_S, until

QUICK = {
    "features.lost_events.manifest_writer.EVERY_S": 0.05,
    "base.codecs.manifests.HEARTBEAT_S": 0.3,
    "features.lost_events.verifier.ROUND_S": 0.05,
    "features.lost_events.verifier.LOOK_S": 0.05,
    "features.lost_events.verifier.LOOK_MAX_S": 0.5,
    "features.lost_events.verifier.REPORTED_S": 0.0,
    "features.lost_events.verifier.QUIET_S": 3.0,
    "features.lost_events.inbox_comparison._START_S": 0.0,
    "engine.worker.maintenance._REPORT_S": 0.05,
    "engine.worker.maintenance._HOURLY_COUNTS_S": 0.05,
    "admin.console._PING_S": HANG_S,
    "admin.metrics.WAIT_S": HANG_S,
    "features.lost_events.event_archiver.OFF_S": 0.5,
    "stores.coverage.NO_INBOX_S": 0.0,
}


class Ends:
    def __init__(self, monkeypatch, prefix, broker, producer, consumer):
        self.topic, self.broker, self.urls = f"{prefix}orders", broker, (producer, consumer)
        self.lose, self.lose_manifests = set(), set()
        """Ids of events and numbers of manifests. Resent copies are lost only if ``lose_copies`` says so."""
        self.lose_copies = lambda said: False
        self.sent = []
        """Every record that was handed to the broker, lost or not."""
        self._running = {}
        for name, value in QUICK.items():
            monkeypatch.setattr(f"bothends.{name}", value)
        plain = PublishPipeline.new_publisher
        monkeypatch.setattr(
            PublishPipeline, "new_publisher", lambda one, name: DemoLossyPublisher(plain(one, name), self._loses)
        )
        monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", prefix[-20:])
        monkeypatch.setenv("BOTHENDS_PARTITIONS", "2")
        monkeypatch.setenv("BOTHENDS_APP", "both_ends")
        monkeypatch.setitem(sys.modules, "both_ends", ModuleType("both_ends"))
        self.prefix, self.app = prefix[-20:], sys.modules["both_ends"]
        self.name = f"{self.prefix}stock.count"
        self.app.Placed = event("order.placed", key="key", topic=self.topic)(dataclass(type("Placed", (), _FIELDS)))
        self.app.Noted = event("order.noted", key="key", topic=self.topic)(dataclass(type("Noted", (), _FIELDS)))
        self.stores = [open_store(url) for url in self.urls]
        for store in self.stores:
            schema.apply(store)
        self.sql("create table effects (n integer, consumer text, id text)")
        self.produce()
        self.consume()

    def produce(self, **options):
        options = {"outbox_keep": timedelta(days=1), "relay_source": "poll"} | options
        self.app.shop = Service("shop", database=self.urls[0], broker=self.broker, **options)

    def consume(
        self, name="count", *, anew=True, types=("Placed",), effects=False, before=lambda order: None, function=None, **options
    ):
        """Declares a consumer, in a new release of ``stock`` unless ``anew`` is false."""
        if anew:
            self.app.stock = Service("stock", database=self.urls[1], broker=self.broker)
        consumer = self.app.stock.consumer(name, **options)

        def handle(order, ctx):
            before(order)
            connection = ctx.begin() if effects else ctx.connection
            id = ctx.message.id.encode().hex()
            connection.execute(f"insert into effects select count(*), '{name}', '{id}' from effects")

        handle.__qualname__ = function or handle.__qualname__
        for type_ in types:
            consumer.handle(getattr(self.app, type_) if isinstance(type_, str) else type_, effects=effects)(handle)
        return consumer

    def _loses(self, record):
        self.sent.append(record)
        if record.topic.endswith(manifests.SUFFIX):
            manifest, pages = manifests.decode(record.value)
            listed = {id for _, by_type in pages for ids in by_type.values() for id in ids}
            return not manifest.again and not self.lose_manifests.isdisjoint({manifest.number, *listed})
        said = resent.find(record.headers)
        return dict(record.headers).get("ce_id", b"").decode() in self.lose if said is None else self.lose_copies(said)

    def lose_topic(self, topic):
        with closing(open_broker(self.broker)) as broker:
            broker.delete_topic(topic)

    # Processes

    def adopt(self, monkeypatch):
        """Lets them start as with ``--adopt``."""
        plain = RelayAndWorkerBuilder.threads
        monkeypatch.setattr(RelayAndWorkerBuilder, "threads", lambda one, task: plain(one, task | {"adopt": True}))

    def start(self, *names):
        for name in names or ("stock", "shop"):
            stop, ready = threading.Event(), threading.Event()
            thread = threading.Thread(target=asyncio.run, args=(_run(getattr(self.app, name), stop, ready),), daemon=True)
            self._running[name] = stop, thread
            thread.start()
            assert ready.wait(HANG_S)
            if name == "stock":  # events that are published before a consumer reads need not reach it
                until(self._reads)

    def _reads(self):
        """Whether each consumer has noted the id of its topic. SQS gives queues none."""
        noted = self.sql("select topic_ids <> '{}' from {s}.consumers where service = 'stock'")
        return self.broker.startswith("sqs") or sum(has for (has,) in noted) >= len(self.app.stock.consumers)

    def stop(self, *names):
        for name in names or list(self._running):
            stop, thread = self._running.pop(name)
            stop.set()
            thread.join(HANG_S)

    @contextmanager
    def stopped(self, *names):
        self.stop(*names)
        yield
        self.start(*names)

    # Events and their effects

    def add(self, *ids, lost=(), type="Placed", **options):
        """Adds events in one transaction. The first letter of an id is its key, and ``_`` stands for none."""
        self.lose.update(ids if lost is True else lost)
        with closing(self.stores[0].connect()) as connection:
            connection.begin()
            for id in ids:
                key = {"key": None} if id[0] == "_" else {}
                self.app.shop.outbox.add(connection.driver, getattr(self.app, type)(id[0], id), id=id, **key, **options)
            connection.commit()

    def sql(self, text, end=1, **params):
        with closing(self.stores[end].connect()) as connection:
            return connection.execute(Sql(self.stores[end].admin.write(text), params)).rows

    def effects(self, consumer="count"):
        found = self.sql("select id from effects where consumer = :name order by n", name=consumer)
        return [bytes.fromhex(id).decode() for (id,) in found]

    def dead(self):
        return sorted(self.sql("select message_id, reason from {s}.dead_letters where state = 'open'"))

    # Commands

    def __call__(self, *arguments, status=0):
        out, err = io.StringIO(), io.StringIO()
        with redirect_stdout(out), redirect_stderr(err):
            self.status = cli.run(list(arguments))
        self.err = " ".join(err.getvalue().split())
        assert status in (None, self.status), (out.getvalue(), self.err)
        return out.getvalue()

    def json(self, *arguments, status=0):
        return json.loads(self(*arguments, "--json", status=status))

    def resend(self, *arguments, status=0):
        to = () if {"--for", "--all-consumers"} & set(arguments) else ("--for", self.name)
        return self("outbox", "resend", *arguments, *to, "--yes", status=status)

    def findings(self):
        return {one["kind"]: one for one in self.json("health", status=None)["findings"]}

    def missing(self):
        return sorted(one["id"] for one in self.json("missing", "list", "--limit", "100000")["events"])

    def repair(self):
        """Runs the commands that ``missing list`` prints."""
        commands = [line.strip() for line in self("missing", "list").splitlines() if line.startswith("  bothends ")]
        assert commands
        for command in commands:
            self(*shlex.split(command)[1:], "--yes")

    # Waiting

    def published(self):
        """Waits until the outbox is empty, and returns the number of a manifest that was made after that."""

        def waits():
            outbox = self.json("status", "--service", "shop")["outboxes"][0]
            return [one for one in outbox["topics"] if one["topic"] == self.topic and (one["waiting"] or one["held"])]

        until(lambda: not waits(), said=waits)
        before = self.sql("select coalesce(max(listed), 0) from {s}.kept_topics", 0)[0][0]
        return until(lambda: self.sql("select listed from {s}.kept_topics where listed > :n", 0, n=before + 1))[0][0]

    def compared(self, consumers=1):
        """Waits until all that was added has been compared."""
        number = self.published()
        until(lambda: len(self.sql("select distinct consumer from {s}.sources where number >= :n", n=number)) >= consumers)
        until(lambda: not self.sql("select 1 from {s}.manifests where missing = false"))

    def verified(self):
        [found] = next(one for one in self.json("status")["consumers"] if one["consumer"] == self.name)["verified"]
        return found

    def whole(self):
        """Waits until nothing is missing."""
        until(lambda: not self.verified()["missing"] and not self.verified()["manifests_missing"], said=self.verified)
        self.compared()
        assert self.missing() == []


_FIELDS = {"__annotations__": {"key": str, "name": str}}


async def _run(service, stop, ready):
    async with running(service, workers=bool(service.consumers)):
        ready.set()
        await asyncio.to_thread(stop.wait)
