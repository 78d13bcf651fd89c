"""What a decoder accepts is fit to store and to show, and one odd record or row takes down no page of all."""

import json
import shlex
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import count
from random import Random

import msgspec
import pytest

from bothends import ForeignJson, Permanent, Retry, Service, command, event
from bothends.base.codecs import manifests, resent
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.engine.handling.transactions import delivery
from bothends.message import Record, RecordPosition
from bothends.testing.conformance.members import publish
from tests.conftest import fresh_database
from tests.features.lost_events import odd
from tests.features.lost_events.conftest import on_both_stores
from tests.features.lost_events.ends import Ends
from tests.features.lost_events.readers import dashboard, failed_commands, failed_routes
from tests.waiting import until

pytestmark = pytest.mark.slow

DECODED, ACCEPTED, REFUSED, SHOWN = 300, 40, 8, 2
"""Records of each format that are decoded, those of them that are sent, and those whose own pages are read."""


def send(ends, *records):
    with closing(open_broker(ends.broker)) as broker:
        publish(broker, records)


def compared(ends, *records):
    """Sends manifests, and waits until they are stored and compared."""
    send(ends, *records, odd.manifest(ends.topic, time.time(), source="last"))
    until(lambda: ends.sql("select 1 from {s}.sources where source = 'last'"))
    until(lambda: not ends.sql("select 1 from {s}.manifests where missing = false"))


def losing(ends, *ids, **fields):
    now_s = time.time()
    return odd.manifest(ends.topic, now_s, pages=[[now_s, {"order.placed": ids}]], **fields)


def verified(ends, source="other"):
    return next(one for one in ends.json("missing", "list")["verified"] if one["source"] == source)


def seconds(text):
    return datetime.fromisoformat(text).timestamp()


@on_both_stores
def test_a_manifest_from_far_ahead_names_its_loss_and_claims_no_more_than_its_time(ends):
    ends.start("stock")
    began_s = time.time()
    compared(ends, losing(ends, "a1", sent=1e11), losing(ends, source="early", until=1e11))
    assert ends.missing() == ["a1"]
    assert began_s <= seconds(verified(ends)["since"])
    assert seconds(verified(ends, "early")["until"]) <= time.time()
    assert "events_missing" in ends.findings()


@on_both_stores
def test_a_manifest_with_names_too_long_for_an_index_is_a_warning_and_the_next_is_compared(ends):
    random = Random(1)
    ends.start("stock")
    long = {name: odd.noise(random, 1_000) for name in ("source", "outbox", "epoch")}
    longest = {"source": odd.widest(random, 256), "outbox": odd.noise(random, 255), "epoch": odd.noise(random, 255)}
    compared(ends, losing(ends, "a1", **long), losing(ends, "b1", **longest))
    assert ends.missing() == ["b1"]
    [warning] = ends.json("health", status=1)["warnings"]
    assert (warning["kind"], warning["where"]) == ("manifest_unreadable", ends.name)
    assert "its outbox" in warning["what"]


@pytest.mark.needs("postgresql")
@pytest.mark.usefixtures("process_logging")
def test_a_manifest_that_only_the_encoding_of_the_database_makes_too_long_is_a_warning(
    monkeypatch, topic_prefix, postgresql_url, tmp_path
):
    random = Random(1)
    names = {name: odd.noise(random, chars, 0x100, 0x7FF) for name, chars in (("source", 512), ("outbox", 256), ("epoch", 256))}
    with ExitStack() as stack:
        latin = stack.enter_context(fresh_database(postgresql_url, "encoding 'LATIN1' locale 'C' template template0"))
        ends = Ends(monkeypatch, topic_prefix, f"memory://{topic_prefix}", f"sqlite:///{tmp_path}/shop.db", latin)
        stack.callback(ends.stop)
        ends("topics", "create")
        ends.start("stock")
        compared(ends, losing(ends, "a1"), losing(ends, "b1", **names))
        assert ends.missing() == ["a1"]
        [warning] = ends.json("health", status=1)["warnings"]
        assert "the database cannot store it" in warning["what"]


@on_both_stores
def test_ids_that_no_event_can_have_are_missing_and_can_be_dismissed_with_the_others(ends):
    random = Random(1)
    ids = [odd.noise(random, 6_000), "a\0", "a1", odd.widest(random, 255)]
    ends.start("stock")
    compared(ends, losing(ends, *ids))
    assert ends.missing() == sorted(ids)
    assert ends.json("missing", "dismiss", ends.name, "--yes")["events"] == 4
    assert sorted(id for (id,) in ends.sql("select id from {s}.dropped")) == ids[2:]


@on_both_stores
def test_odd_rows_of_an_earlier_release_are_shown_compared_and_dismissed(ends):
    ends.start("stock")
    ends.stop()
    now_s, rows = time.time(), {"past": -9.7e10, "future": 1e11}
    for name, at in rows.items():
        [(origin,)] = ends.sql(
            "insert into {s}.sources (consumer, topic, source, outbox, epoch, began, number, gaps, since, until, quiet_since, "
            "checked_at) select id, :topic, :name, 'o', 'e', :at, :number, :gaps, :at, :at, :now, :now from {s}.consumers "
            "returning id",
            topic=ends.topic,
            name=name,
            at=at,
            number=2**62,
            gaps=json.dumps([[1, 2**62 - 1, at]]),
            now=now_s,
        )
        ends.sql(
            "insert into {s}.manifests (consumer, origin, number, since, count, missing, pages) "
            "select id, :origin, :number, :at, 1, :missing, :pages from {s}.consumers returning id",
            origin=origin,
            number=2**62,
            at=at,
            missing=at > 0,
            pages=json.dumps([[at, {"order.placed": [name]}]]).encode(),
        )
    assert [verified(ends, name)["until"] for name in rows] == ["1970-01-01T00:00:00.000Z"] * 2
    ends(
        "outbox", "resend", "--topic", ends.topic, *shlex.split(verified(ends, "past")["repair"])[7:], "--dry-run", status=None
    )
    assert "is not a valid list of manifests" not in ends.err
    ends.start("stock")
    until(lambda: not ends.sql("select 1 from {s}.manifests where missing = false"))
    assert ends.json("missing", "dismiss", ends.name, "--yes")["events"] == 1
    compared(ends, losing(ends, "a1", source="past", epoch="new"))
    assert ends.missing() == ["a1"]
    assert now_s <= seconds(verified(ends, "past")["since"])


def test_verified_from_is_rounded_up_and_verified_until_down(ends):
    ends.start("stock")
    compared(ends, odd.manifest(ends.topic, 1_000_000_000.0004))
    ends.sql("update {s}.sources set until = until + 1 returning id")
    assert (verified(ends)["since"], verified(ends)["until"]) == ("2001-09-09T01:46:40.001Z", "2001-09-09T01:46:41.000Z")
    with dashboard(ends) as client:
        assert "since 2001-09-09 01:46:41 UTC" in client.get("/missing").text


@pytest.mark.parametrize("sent", [0.0, 4e9, 1e11])
def test_all_that_a_relay_can_write_is_a_manifest(sent):
    random = Random(1)
    page = (0.0, {odd.widest(random, 255): [odd.widest(random, 255), "\u202e\xa0"]})
    raw = msgspec.Raw(msgspec.json.encode(page))
    written = manifests.PublishedEventsManifest(
        odd.widest(random, 254) + "\xa0", "t" * 249, "0" * 16, "f" * 16, 10**17, 0.0, 1e11, sent, [raw]
    )
    assert manifests.decode(msgspec.json.encode(written)) == (written, [page])


def record(ends, id, *more):
    headers = [("ce_id", id.encode()), ("ce_source", b"other"), ("ce_type", b"order.placed"), *more]
    return Outgoing(ends.topic, b"k", b'{"key": "k", "name": "n"}' if id == "z" or more else b"[", headers)


@on_both_stores
def test_a_dead_letter_with_the_longest_id_is_found_and_redriven_although_a_later_id_has_nul(ends):
    longest = odd.noise(Random(1), 1_024)
    ends.consume(retry=Retry(then="pass"))
    ends.start("stock")
    send(ends, record(ends, longest), record(ends, "a\0"), record(ends, "z"))
    until(lambda: ends.effects() and not ends.json("status")["consumers"][0]["lag"])
    assert ends.json("dead", "redrive", "--consumer", ends.name, "--dry-run")["overtaken"] == 1
    with dashboard(ends) as client:
        assert client.get("/api/message", params={"q": longest}).json()["life"]


def test_a_copy_from_beyond_all_times_proves_nothing(ends):
    ends.start("stock")
    send(ends, record(ends, "a1", (resent.HEADER, b'{"resend": "r", "first": 1e300, "sent": 0}')))
    until(lambda: ends.effects() or ends.dead())
    assert ends.dead() == [("a1", "maybe_handled")]


def declare_all(ends):
    """Gives ``stock`` consumers of copies, of versions, of requests and of another format, and replies of its own."""

    @event("order.counted", key="key", sequence="number", topic=ends.topic)
    @dataclass
    class Counted:
        key: str
        number: int
        fails: bool

    @command("order.asked", topic=ends.topic)
    @dataclass
    class Asked:
        key: str

    def apply(order, ctx):
        if order.fails:
            raise Permanent(order.key)
        ctx.emit(ends.app.Noted("k", "n"), topic=f"{ends.topic}.others")

    def fail(order):
        raise RuntimeError(order.name)

    ends.app.stock = stock = Service("stock", database=ends.urls[1], broker=ends.broker, replies=f"{ends.topic}.replies")
    own = ends.consume(anew=False, dead_letter_topic=f"{ends.topic}.dead")
    own.handle(Counted)(apply)
    own.handle(Asked)(lambda _, ctx: ctx.reply(ends.app.Noted("k", "n")))
    format = ForeignJson(
        id="id",
        type="order.placed",
        source_field="source",
        key="key",
        time="time",
        time_unit="s",
        version="version",
        data="data",
    )
    retry = Retry(attempts=2, first_s=3_600)
    stock.consumer("foreign", topic=f"{ends.topic}.foreign", format=format, retry=retry).handle(ends.app.Placed)(fail)
    ends("topics", "create")


def is_manifest(record):
    try:
        manifests.decode(record.value)
    except ValueError:
        return False
    return True


def drawn(draw, is_accepted):
    """Decodes many records, and returns some that were accepted and a few that were not."""
    found = {True: [], False: []}
    for n in count():
        record = draw(n)
        found[is_accepted(record)].append(record)
        if n >= DECODED and len(found[True]) >= ACCEPTED and len(found[False]) >= REFUSED:
            return found[False][:REFUSED] + found[True][:ACCEPTED]


@on_both_stores
def test_odd_records_of_each_format_are_stored_or_refused_and_everything_can_be_read(ends, monkeypatch, caplog, pytestconfig):
    random, topic, replies = Random(pytestconfig.getoption("--seed") or 0), ends.topic, f"{ends.topic}.replies"
    plain, stamps = delivery.unpack_debezium_record, odd.TIMESTAMPS_MS

    def stamped(record):
        return plain(msgspec.structs.replace(record, timestamp_ms=stamps[record.origin.offset % len(stamps)]))

    monkeypatch.setattr(delivery, "unpack_debezium_record", stamped)
    declare_all(ends)
    asked = [f"asked {n}" for n in range(4)]
    for id in asked:
        ends.sql(
            "insert into {s}.requests (id, source, type, hash, asked_at, deadline) "
            "values (:id, 'stock', 'order.asked', :hash, {now}, {now}) returning id",
            id=id,
            hash=b"",
        )
    ends.start()
    ends.add("a1")
    now_s, consumers = time.time(), ends.app.stock.consumers

    def runs(record, consumer="count"):
        read = delivery.read(consumers[consumer], Record(RecordPosition(record.topic, 0, 0), *record[1:], -1))
        return read.problem is None and (read.resent is None or bool(read.resent.resend))

    send(
        ends,
        *drawn(partial(odd.odd_event, random, topic), runs),
        *drawn(partial(odd.odd_copy, random, topic, now_s), runs),
        *drawn(partial(odd.odd_request, random, topic, replies), runs),
        *drawn(partial(odd.odd_foreign, random, f"{topic}.foreign"), partial(runs, consumer="foreign")),
        *(odd.odd_reply(random, replies, id) for id in 2 * asked),
    )
    compared(ends, *drawn(partial(odd.odd_manifest, random, topic, now_s), is_manifest))
    until(lambda: all(one["lag"] == 0 for one in ends.json("status")["consumers"]))
    until(lambda: ends.sql("select 1 from {s}.kept", 0))
    ends.stop()
    assert caplog.text.count("manifest_unreadable") == REFUSED
    assert [word for word in ("not_verified", "engine_broke", "refused ", "member_stopped") if word in caplog.text] == []

    letters = random.sample(ends.json("dead", "list", "--limit", "1000"), SHOWN)
    keys = random.sample(ends.json("keys", "list", "--limit", "1000"), SHOWN)
    keys = [one | {"key": one["message_id"] or one["key"]} for one in keys]
    ends("dead", "redrive", "--dead-reason", "permanent", "--service", "stock", "--detach", "--yes")
    by_path = {"/jobs/{service}/{id}": {"service": "stock", "id": 1}}
    arguments = {
        "dead show": [[str(one["id"])] for one in letters],
        "keys show": [["--consumer", one["consumer"], "--topic", one["topic"], "--", one["key"]] for one in keys],
        "requests show": [[id, "--service", "stock"] for id in asked],
        "trace": [["--", one["message_id"] or "a1"] for one in letters] + [[f"--key={keys[0]['key']}"]],
    }
    values = [
        *({name: one[name] for name in ("service", "id", "consumer", "fingerprint")} for one in letters),
        *({"q": one["message_id"] or "a1"} for one in letters),
        *keys,
    ]
    failed = failed_commands(ends, arguments) + failed_routes(ends, values, by_path)
    assert not failed, "\n".join(map(str, failed))
    ends("missing", "dismiss", ends.name, "--yes")
    assert ends.missing() == []
    for key in arguments["keys show"]:
        ends("keys", "skip", "--yes", *key)
    ends(
        "dead",
        "discard",
        *(str(one["id"]) for one in ends.json("dead", "list", "--limit", "1000")),
        "--service",
        "stock",
        "--yes",
    )
    for position in ("earliest", "latest"):
        ends("consumers", "reset", ends.name, "--to", position, "--yes")
