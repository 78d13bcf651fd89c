"""How long due work has waited, and the alerts ``late`` and ``slow_drain``, on real rows and records."""

import time
from contextlib import ExitStack, closing
from datetime import timedelta
from types import SimpleNamespace

import pytest

from bothends import ConfigError, Service
from bothends.admin import metrics, status
from bothends.admin.console import AdminSession
from bothends.admin.health import findings
from bothends.admin.problems import ProblemWatch
from bothends.base.codecs.requests import DEADLINE, WITHDRAW_AFTER
from bothends.base.system.processes import this_process
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.core.limits import AppliedLimit
from bothends.core.times import rfc3339
from bothends.features.wiring import status_hooks
from bothends.message import RecordPosition
from bothends.service.application import of
from bothends.stores.rows import OrderingKey, ParkedOrDeadMessage, pack_headers
from bothends.stores.steps import run
from bothends.testing.conformance.members import publish
from tests.engine.worker.conftest import TOPIC, Placed

NAME = "inventory.stock"
LINE = AppliedLimit.of_value("provider", "acme", is_secret=False).line


class Scene:
    """A consumer with a live worker, whose status is read every ten seconds of a simulated clock."""

    def __init__(self, shelf, broker, stack, monkeypatch, **options):
        self.shelf, self.broker, self.now_s, self._count = shelf, broker, 0.0, 0
        shelf.consumer()
        shelf.sql("update {s}.consumers set seen_at = {in:day_s}", day_s=86_400)
        service = Service("inventory", database=shelf.store.url, broker=broker.url)
        service.consumer("stock", **options).handle(Placed)(lambda event: None)
        self.console = stack.enter_context(closing(AdminSession(app := of(service))))
        self.watch = ProblemWatch(app, status_hooks(), clock=lambda: self.now_s)
        began_s = int(time.time())
        self.unix_s = lambda: began_s + self.now_s
        clock = SimpleNamespace(**vars(time) | {"time": self.unix_s, "time_ns": lambda: int(self.unix_s() * 1e9)})
        for module in ("admin.lag", "brokers.embedded"):
            monkeypatch.setattr(f"bothends.{module}.time", clock)

    def send(self, count, headers=()):
        publish(self.broker, [Outgoing(TOPIC, b"k", b"{}", list(headers))] * count)

    def handle(self, count, *, per_s):
        """Moves the position by ``count`` records, and leaves the inbox rows of that rate."""
        [lag] = self.broker.lag(NAME, [TOPIC])
        self.broker.set_position(NAME, RecordPosition(TOPIC, 0, max(lag.position, 0) + count))
        self.shelf.sql("delete from {s}.inbox")
        self.shelf.sql(
            "insert into {s}.inbox (consumer, source, id, state, hash, changed_at) "
            "with recursive n (g) as (select 0 union all select g + 1 from n where g < :rows) "
            "select :consumer, 'orders', 'm' || g, 'p', :hash, case when g = 0 then {ago:day_s} else {in:day_s} end from n",
            consumer=self.shelf.consumer(),
            rows=round(per_s * 60),
            hash=b"h",
            day_s=86_400,
        )

    def queue(self, count, *, age_s=0.0, line=LINE, headers=(), attempts=0):
        """Puts messages at the end of a wait queue."""
        ids = [f"w{number}" for number in range(self._count, self._count + count)]
        self._count += count
        keys = [OrderingKey(TOPIC, True, id.encode()) for id in ids]
        packed, inbox = pack_headers(list(headers)), self.shelf.store.inbox
        messages = [
            ParkedOrDeadMessage(key, "orders", id, "t", b"h", "", 0, 0, 0, None, b"{}", packed, attempts, reason="waiting")
            for id, key in zip(ids, keys, strict=True)
        ]
        self.shelf.run(inbox.park(self.shelf.consumer(), messages, ()))
        self.shelf.run(inbox.join_lines(self.shelf.consumer(), dict.fromkeys(keys, line)))
        self.shelf.sql(
            "update {s}.parked set parked_at = {ago:age_s} where id {text:ids}",
            age_s=float(age_s),
            ids=self.shelf.admin.values(ids),
        )

    def serve(self):
        """Removes the first message of the wait queue."""
        first = self.shelf.one("select key from {s}.parked order by position limit 1")
        for table in ("parked", "blocked_keys"):
            self.shelf.sql(f"delete from {{s}}.{table} where key = :key", key=first)

    def read(self):
        return status.read(self.console, None, status_hooks())

    def numbers(self):
        return self.read()["consumers"][0]

    def alerts(self, readings, each=lambda: None):
        """Returns the alerts that fire during so many readings, by kind. ``each`` happens before every reading."""
        fired = {}
        for _ in range(readings):
            self.now_s += 10
            each()
            changes = self.watch.look(self.read()).changes
            fired |= {change.problem.kind: change.problem for change in changes if change.state == "firing"}
        return fired


@pytest.fixture
def scene(shelf, tmp_path, monkeypatch):
    with ExitStack() as stack:
        broker = stack.enter_context(closing(open_broker(f"embedded:///{tmp_path}/log.db")))
        broker.create_topic(TOPIC, 1)
        yield lambda **options: Scene(shelf, broker, stack, monkeypatch, **options)


def places(numbers):
    return [(wait["place"], wait["name"]) for wait in numbers["waits"]]


def test_the_longest_wait_is_the_greatest_of_all_places(scene, shelf):
    scene = scene()
    assert (scene.numbers()["waits"], scene.numbers()["oldest_wait_s"]) == ([], 0)
    scene.send(1)
    scene.now_s += 10_000
    scene.queue(1, age_s=30_000)
    scene.queue(1, age_s=5, line=AppliedLimit.of_value("provider", "other", is_secret=False).line)
    scene.queue(1, age_s=5_000, line="outage:untried:t")
    shelf.block(state="retrying", wait_s=-20_000)
    shelf.parked("m1")
    numbers = scene.read()
    [stock] = numbers["consumers"]
    assert places(stock) == [("limit", "provider"), ("retry", ""), ("broker", TOPIC), ("outage", "")]
    assert stock["oldest_wait_s"] == stock["waits"][0]["age_s"] >= 30_000
    assert metrics.gauges(scene.console, numbers, status_hooks())["consumer_wait_seconds", NAME] == [stock["oldest_wait_s"]]


def test_work_that_is_not_due_or_has_begun_does_not_wait(scene, shelf):
    scene = scene()
    for key, state, wait_s in ((b"later", "retrying", 3_600), (b"held", "held", -3_600), (b"runs", "retrying", -3_600)):
        shelf.block(key, state, wait_s=wait_s)
        shelf.parked(key.decode(), key)
    shelf.sql("update {s}.blocked_keys set lease_until = next_at where key = :key", key=b"runs")
    assert (scene.numbers()["waits"], scene.numbers()["due"]) == ([], 1)


def test_the_delays_of_a_retry_do_not_count_as_a_wait_for_its_limit(scene):
    scene = scene()
    scene.queue(2, age_s=86_400, attempts=3)
    scene.queue(1, age_s=100)
    assert 100 <= scene.numbers()["oldest_wait_s"] < 86_400


def test_an_unknown_wait_is_not_zero(scene):
    scene = scene()
    scene.broker.delete_topic(TOPIC)
    numbers = scene.read()
    assert numbers["consumers"][0]["oldest_wait_s"] is None
    assert ("consumer_wait_seconds", NAME) not in metrics.gauges(scene.console, numbers, status_hooks())


@pytest.mark.slow
@pytest.mark.parametrize(("options", "is_late"), [({}, False), ({"alert_late_s": 120}, True)])
def test_a_backlog_that_stays_is_late_after_the_consumers_threshold(scene, options, is_late):
    scene = scene(**options)
    scene.queue(3, age_s=130)
    fired = scene.alerts(11)
    assert list(fired) == ["late"] * is_late
    if is_late:
        assert "for the limit provider, and the backlog of 3 is not shrinking" in fired["late"].what
        assert "bothends limits set provider" in fired["late"].fix
        assert scene.watch.look(scene.read()).findings == []


@pytest.mark.slow
def test_a_bulk_behind_a_limit_raises_no_alert_until_it_stops_moving(scene):
    scene = scene(alert_late_s=30)
    scene.queue(14, age_s=70)
    scene.send(2_000)  # Workers stop fetching while their wait queues are long.
    scene.handle(0, per_s=0.1)
    assert scene.alerts(12, scene.serve) == {}
    assert "behind messages that wait for the limit provider" in scene.alerts(20)["late"].what


@pytest.mark.slow
@pytest.mark.parametrize("change", ["paused = true", "seen_at = {ago:day_s}"])
def test_a_consumer_that_is_paused_or_has_no_worker_has_only_that_alert(scene, shelf, change):
    scene = scene(alert_late_s=30)
    scene.queue(1, age_s=3_600)
    shelf.sql(f"update {{s}}.consumers set {change}", **({"day_s": 86_400} if "day_s" in change else {}))
    assert set(scene.alerts(11)) in ({"paused"}, {"no_worker"})


@pytest.mark.slow
@pytest.mark.parametrize("header", [WITHDRAW_AFTER, DEADLINE])
@pytest.mark.parametrize(("left_s", "is_late"), [(10, True), (3_600, False)])
def test_charges_that_near_their_deadline_behind_a_limit_are_late_although_the_backlog_falls(scene, header, left_s, is_late):
    scene = scene()
    scene.queue(1, age_s=600, line=AppliedLimit.of_value("provider", "bulk", is_secret=False).line)
    scene.queue(10, age_s=110, headers=[(header, rfc3339(scene.unix_s() + left_s).encode())])
    fired = scene.alerts(8, lambda: scene.serve() if scene.now_s > 70 else None)
    assert list(fired) == ["late"] * is_late
    assert not is_late or "for the limit provider, and its deadline is" in fired["late"].what


def test_a_deadline_counts_at_the_broker_too_unless_it_is_invalid(scene):
    scene = scene()
    scene.send(1, [(DEADLINE, b"\xff"), (DEADLINE, b"2027-01-01T00:00:00")])
    scene.send(1, [(WITHDRAW_AFTER, rfc3339(scene.unix_s() + 120).encode())])
    scene.now_s += 100
    assert scene.watch.look(scene.read()).warnings == []
    scene.handle(1, per_s=1)
    [warning] = scene.watch.look(scene.read()).warnings
    assert warning.what == f"a message has waited 100 s in {TOPIC}, and its deadline is 2 min"


@pytest.mark.parametrize(("arriving", "drain_s"), [(60, None), (10, (350, 600)), (0, (200, 230))])
def test_the_drain_time_allows_for_arrivals(scene, arriving, drain_s):
    """Two of 400 messages are handled each second. ``arriving`` more have come every ten seconds."""
    scene = scene()
    scene.send(400 - 6 * arriving)
    scene.now_s += 300
    for _ in range(6):
        scene.send(arriving) if arriving else None
        scene.now_s += 10
    scene.handle(0, per_s=2)
    found_s = scene.numbers()["drain_s"]
    assert found_s is None if drain_s is None else drain_s[0] <= found_s <= drain_s[1]


def test_a_consumer_that_keeps_up_is_draining(scene):
    scene = scene()
    scene.send(20)
    scene.handle(0, per_s=2)
    assert scene.numbers()["drain_s"] == 10


@pytest.mark.slow
@pytest.mark.parametrize("place", ["broker", "limit"])
def test_a_backlog_that_grows_steadily_raises_slow_drain_after_a_minute(scene, place):
    scene = scene()
    scene.handle(0, per_s=2)
    grow = (lambda: scene.send(2)) if place == "broker" else (lambda: scene.queue(2, age_s=20))
    assert scene.alerts(9, grow) == {}
    what = scene.alerts(1, grow)["slow_drain"].what
    assert f"a backlog of 20 events {f'in {TOPIC}' if place == 'broker' else 'for the limit provider'}" in what


@pytest.mark.slow
@pytest.mark.parametrize(("count", "per_s", "readings"), [(500, 1, None), (1_000, 1, 7)])
def test_a_burst_raises_slow_drain_only_if_it_takes_too_long(scene, count, per_s, readings):
    scene = scene(timeout_s=3_600)
    scene.send(count)
    scene.handle(0, per_s=per_s)
    assert list(scene.alerts(readings or 12, lambda: scene.handle(10 * per_s, per_s=per_s))) == ["slow_drain"] * bool(readings)


def test_a_single_long_handler_raises_slow_drain_only_after_the_drain_time(scene):
    scene = scene(timeout_s=3_600)
    scene.send(1)
    assert scene.alerts(1) == {}
    scene.now_s += 880
    assert [list(scene.alerts(1)) for _ in range(2)] == [[], ["slow_drain"]]


@pytest.mark.parametrize("value", [0, -1, float("nan"), float("inf"), "2m"])
def test_a_threshold_must_be_a_number_of_seconds(value):
    with pytest.raises(ConfigError, match="alert_late_s"):
        Service("inventory").consumer("stock", alert_late_s=value)


@pytest.mark.parametrize(
    ("wait_s", "is_declared", "kinds"), [(3_600, True, []), (-1, True, ["no_worker"]), (3_600, False, ["no_worker"])]
)
def test_workers_may_be_scaled_to_zero_until_a_retry_is_due(scene, shelf, wait_s, is_declared, kinds):
    scene, name = scene(), NAME if is_declared else "inventory.removed"
    shelf.block(state="retrying", wait_s=wait_s, consumer=name)
    shelf.parked("m1", consumer=name)
    shelf.sql("update {s}.consumers set seen_at = {ago:day_s}", day_s=86_400)
    assert [finding.kind for finding in scene.watch.look(scene.read()).findings] == kinds


def test_a_job_needs_a_worker_for_its_first_start_and_not_between_its_runs(shelf):
    def kinds():
        return [finding.kind for finding in findings(status.read(console, None, status_hooks()), status_hooks())]

    service = Service("inventory", database=shelf.store.url)
    service.job("close-year", every=timedelta(days=366))(lambda: None)
    with closing(AdminSession(of(service))) as console:
        assert kinds() == ["no_worker"]
        shelf.consumer("inventory.close-year")
        shelf.sql("update {s}.consumers set topics = '[]', start_at = 'earliest', seen_at = {ago:day_s}", day_s=86_400)
        assert kinds() == []
        shelf.block(state="retrying", wait_s=-1, consumer="inventory.close-year")
        shelf.parked("2027-01-01T00:00:00Z", consumer="inventory.close-year")
        assert kinds() == ["no_worker"]


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_the_time_in_a_long_handler_is_not_a_wait(scene, shelf):
    """On SQLite this process counts as a live worker. PostgreSQL would need a worker's session."""
    scene = scene(timeout_s=7_200)
    scene.send(1)
    scene.now_s += 3_600
    worker = this_process(shelf.store.dialect.has_server)
    run(shelf.store.inbox.mark_start(shelf.consumer(), worker, '[["orders", "m1"]]', alone=False, crashes=0), shelf.connection)
    shelf.sql("update {s}.runs set opened = {ago:age_s}", age_s=3_590.0)
    assert scene.numbers()["oldest_wait_s"] <= 10


@pytest.mark.slow
@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_slow_handlers_that_keep_up_raise_no_alert(scene, shelf):
    """Two messages arrive each second, and each is in its handler for a minute. None of them waits."""
    scene = scene(timeout_s=7_200)
    worker = this_process(shelf.store.dialect.has_server)
    run(shelf.store.inbox.mark_start(shelf.consumer(), worker, '[["orders", "w1"]]', alone=False, crashes=0), shelf.connection)
    shelf.sql("update {s}.runs set opened = {ago:age_s}", age_s=60.0)
    for _ in range(6):
        scene.now_s += 10
        scene.send(20)

    def flow():
        scene.send(20)
        scene.handle(20, per_s=2)

    assert scene.alerts(12, flow) == {}
    assert scene.numbers()["drain_s"] == 60
