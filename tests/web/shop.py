"""An application with each kind of trouble in its tables, and its dashboard. No worker runs, so nothing moves by itself."""

import itertools
import json
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import msgspec
import uvicorn
from starlette.testclient import TestClient

from bothends import Context, Limit, Service, event
from bothends.admin import dead_letters
from bothends.base.system.processes import this_process
from bothends.brokers import open_broker
from bothends.core.limits import AppliedLimit
from bothends.core.retry_causes import RetryCause, history_with_cause
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.service.application import of
from bothends.stores import Store
from bothends.stores.lost_events import kept_events
from bothends.stores.rows import pack_headers
from bothends.web.access import DashboardAuthenticator, User
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard
from bothends.web.routes import ROUTES, DashboardRoute
from tests.admin.shelf import Shelf
from tests.waiting import HANG_S

OPERATOR, VIEWER = "anna-0123456789abcdef", "vic-0123456789abcdef"
STOCK = "inventory.stock"
CAUSE = {"consumer": STOCK, "fingerprint": "8f31c0de"}
EVIL = "\"'></textarea></title><img src=x onerror=fetch('/api/jobs',{method:'POST'})><script>alert(1)</script>"
TRACEBACK = """Traceback (most recent call last):
  File "/app/shop/stock.py", line 12, in deduct
    reserve(order.sku)
  File "/app/shop/shelves.py", line 7, in reserve
    client.post(sku)
  File "/venv/lib/python3.11/site-packages/httpx/client.py", line 99, in post
    raise error
ValueError: no"""
BODY = b'{"order_id":"k1","sku":"a","price":1.10,"big":12345678901234567890123,"email":"eve@example.com"}'
SHOP_ROUTES = [route for route in ROUTES if not route.path.endswith("/sagas/instance")]
"""The shop has no saga. ``test_sagas.py`` has one."""
TABLES = (
    "audit",
    "dead_letters",
    "parked",
    "blocked_keys",
    "held",
    "delayed",
    "timers",
    "consumers",
    "redrive_jobs",
    "dead_holds",
    "outbox",
    "sources",
    "manifests",
)


@event("order.created", key="order_id", topic="orders.events")
@dataclass(frozen=True)
class OrderCreated:
    order_id: str
    sku: str


class Shop:
    def __init__(self, store: Store, folder: Path) -> None:
        self.shelf = Shelf(store, store.connect())
        self.service = Service(
            "inventory", database=store.url, broker=f"embedded:///{folder}/events.db", outbox_keep=timedelta(days=7)
        )
        self.stock = self.service.consumer(
            "stock", owner="team-stock", runbook="https://wiki.example/stock", limit=Limit("warehouse", rate="1000/s")
        )
        self.handled: list[OrderCreated] = []

        @self.stock.handle(OrderCreated)
        def deduct(order: OrderCreated, ctx: Context[Any]) -> None:
            self.handled.append(order)

        broker = open_broker(f"embedded:///{folder}/events.db")
        broker.create_topic("orders.events", 2)
        broker.close()
        self.now_s = 1_000_000.0
        self.access = DashboardAuthenticator(
            {OPERATOR: User("anna", "operator"), VIEWER: User("vic")}, clock=lambda: self.now_s
        )
        self.backend = DashboardBackend(lambda: of(self.service), itertools.count(0, 2).__next__)  # each reading is a new one
        self.dashboard = Dashboard(self.backend, self.access)
        self.values: dict[str, Any] = {
            **CAUSE,
            "service": "inventory",
            "id": 1,
            "key": "k1",
            "q": "m1",
            "until": "3d",
            "kind": "held_keys",
            "where": STOCK,
            "reason": "why",
            "count": 2,
            "body": '{"order_id":"k1","sku":"b"}',
            "what": "retry",
            "ids": [1],
            "then": "redrive",
            "consumers": [STOCK],
            "event_ids": ["lost1"],
            "event_id": "later1",
        }
        self.of_resend = {"until": "1s", "seen": f"0.{time.time() * 1000:.0f}"}
        """These names mean something else on other routes."""

    def trouble(self) -> None:
        """Dead letters 1 (holds k1) and 2 of one cause, 3 of job 1, 4 with an unknown outcome; k5 retries; a refused event;
        a lost one; two delayed ones."""
        shelf = self.shelf
        self.letter("m1", b"k1", age_s=7300)
        self.letter("m2", b"k2", age_s=300)
        self.letter("m3", b"k3", fingerprint="other", age_s=60)
        self.letter("m4", b"k4", fingerprint="unknown", reason="outcome_unknown", age_s=60)
        shelf.sql(
            "insert into {s}.effects (consumer, source, message_id, name, state, key) "
            "values (:consumer, 'orders', 'm4', 'charge', 'unknown', 'charge-4')",
            consumer=shelf.consumer(),
        )
        for key, state, ids in ((b"k1", "held", ["p1"]), (b"k5", "retrying", ["p2", "p3"])):
            shelf.block(key, state)
            for id_ in ids:
                shelf.parked(id_, key)
        self.fail("p2", "tenant-7")
        shelf.outbox(2)
        shelf.held(1, "dead")
        shelf.relay("relay-1", left_s=3600)
        shelf.run(redrive_jobs.start(shelf.admin, DeadLetterFilter(ids=[3]), AuditActor("bob")))
        self.values["seen"] = shelf.run(dead_letters.seen_now(shelf.admin))
        self.loss("lost1")
        self.delayed(-1, "later1", b"k1")
        self.delayed(-2, "later2", b"k9")

    def fail(self, id_: str, value: str) -> None:
        """Stores a failure with this value of ``by`` for a parked message."""
        history = history_with_cause(json.dumps([{"error": "no", "traceback": TRACEBACK}]), RetryCause("8f31c0de", value))
        query = "update {s}.parked set error = 'ValueError: no', history = :history where id = :id"
        self.shelf.sql(query, id=id_, history=history)

    def delayed(self, seq: int, id_: str, key: bytes | None, *, source: str = "inventory", due_in_s: float = 86_400) -> None:
        self.shelf.sql(
            "insert into {s}.delayed (seq, lane, id, source, type, topic, key, body, time, version, headers, deliver_at) "
            "values (:seq, 0, :id, :source, 'order.created', 'orders.events', :key, :body, '2026-01-01T00:00:00Z', 1, "
            ":headers, {in:due})",
            seq=seq,
            id=id_,
            source=source,
            key=key,
            body=BODY,
            headers=pack_headers([("email", b"eve@example.com")]),
            due=due_in_s,
        )

    def loss(self, *ids: str) -> None:
        """The service has kept these events of the key k1, and its consumer has found that they never came."""
        shelf, at_s, by_type = self.shelf, time.time() - 600, {"order.created": ids}
        events = [
            [
                0,
                0,
                0,
                id_.encode(),
                "inventory",
                "order.created",
                "orders.events",
                b"k1",
                BODY,
                "application/json",
                b"2026-01-01T00:00:00Z",
                1,
                None,
                None,
            ]
            for id_ in ids
        ]
        shelf.run(kept_events.set_keep(shelf.admin, "inventory", kept_events.ResendRetentionPolicy(86_400, on=True)))
        for text in (
            "kept (source, topic, at, count, size, manifest, pages, ids, events) "
            "values ('inventory', 'orders.events', :at, :count, 0, 1, 1, :ids, :events)",
            "kept_topics (source, topic, outbox, began, listed, added, listed_at, busy_at) "
            "values ('inventory', 'orders.events', 'o', :at, 1, 1, :at, :at)",
            "sources (consumer, topic, source, outbox, epoch, began, number, since, until, quiet_since, checked_at) "
            "values (:consumer, 'orders.events', 'inventory', 'o', 'e', :at, 1, :at, :at, {unix}, {unix})",
            "manifests (consumer, origin, number, since, count, missing, pages) "
            "select :consumer, max(id), 1, :at, :count, true, :pages from {s}.sources",
        ):
            shelf.sql(
                "insert into {s}." + text,
                consumer=shelf.consumer(),
                at=at_s,
                count=len(ids),
                ids=msgspec.json.encode(by_type),
                events=msgspec.msgpack.encode(events),
                pages=msgspec.json.encode([[at_s, by_type]]),
            )

    def letter(self, id_: str, key: bytes, body: bytes | None = BODY, **more: Any) -> int:
        number = self.shelf.letter(id_, key, body=body, **more)
        headers = {
            "ce_id": id_,
            "ce_source": "orders",
            "ce_type": "order.created",
            "ce_specversion": "1.0",
            "content-type": "application/json",
            "email": "eve@example.com",
        }
        self.shelf.sql(
            "update {s}.dead_letters set headers = :headers, history = :history where id = :id",
            id=number,
            headers=pack_headers([(name, value.encode()) for name, value in headers.items()]),
            history=json.dumps([{"at": "2026-01-01T00:00:00Z", "attempt": 5, "error": "no", "traceback": TRACEBACK}]),
        )
        return number

    def run(
        self,
        ids: str,
        call: StartMarkerCallInfo | None = None,
        *,
        worker: str = this_process(has_server=False),
        age_s: float = 30.0,
    ) -> None:
        """Leaves the start marker of the messages in ``ids``, which commas separate. For SQLite: it opens no session."""
        self.shelf.sql(
            "insert into {s}.runs (consumer, worker, backend_pid, messages, call, opened) "
            "select min(id), :worker, 0, :names, :call, {ago:age_s} from {s}.consumers",
            worker=worker,
            names=json.dumps([["orders", one] for one in ids.split(",")]),
            call=call.encoded() if call else "",
            age_s=age_s,
        )

    def poison(self) -> None:
        """Writes an attack into each text that a page shows."""
        history = json.dumps([{"at": EVIL, "attempt": 1, "error": EVIL, "traceback": TRACEBACK.replace("reserve", EVIL)}])
        for change in (
            "dead_letters set error = :t, owner = :t, source = :t, type = :t, topic = :t, message_id = :t, key = :b, "
            "record_key = :b, body = :body, headers = :headers, history = :history where id = 1",
            "parked set id = :t, type = :t, topic = :t, error = :t, key = :b where id = 'p1'",
            "blocked_keys set topic = :t, key = :b where state = 'held'",
            "consumers set owner = :t, name = name || :t",
            "held set id = :t, type = :t, topic = :t, key = :b, error = :t",
            "delayed set id = :t, type = :t, topic = :t, key = :b, body = :body, headers = :headers where seq = -1",
            "relays set name = :t, detail = :t",
            "audit set by = :t, reason = :t, target = :t",
            "redrive_jobs set by = :t, reason = :t",
            "sources set source = :t, gaps = '[[2, 3, 0]]'",
            "manifests set pages = :pages",
        ):
            self.shelf.sql(
                "update {s}." + change,
                t=EVIL,
                b=EVIL.encode(),
                body=json.dumps({EVIL: EVIL}).encode(),
                headers=pack_headers([(EVIL, EVIL.encode()), ("\udcff", b"\xff")]),
                history=history,
                pages=json.dumps([[0, {EVIL: [EVIL]}]]).encode(),
            )
        self.shelf.sql(
            "insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at, line, turn) "
            "select consumer, topic, keyed, :b, 'waiting', next_at, :line, 1 from {s}.blocked_keys limit 1",
            b=b"waits " + EVIL.encode(),
            line=AppliedLimit("warehouse", "digest", EVIL).line,
        )
        self.shelf.sql(
            "insert into {s}.outages (consumer, handler, version, state, system, call, since, next_at, serial, proven, keys, "
            "probe, probes, pace) select id, :t, 1, 'open', :t, :t, {unix}, {unix}, 1, 0, '', '', 0, 0 from {s}.consumers",
            t=EVIL,
        )
        self.fail("p2", EVIL)
        self.run(EVIL, StartMarkerCallInfo(EVIL, EVIL, EVIL, EVIL.encode(), 2), worker=EVIL)
        self.values |= {"consumer": STOCK + EVIL, "key": EVIL, "q": EVIL, "event_id": EVIL, "event_ids": ["lost1", EVIL]}

    def client(self, token: str | None = OPERATOR) -> TestClient:
        headers = {"sec-fetch-site": "same-origin"} | ({"authorization": f"Bearer {token}"} if token else {})
        return TestClient(self.dashboard, headers=headers, follow_redirects=False)

    def fields(self, route: DashboardRoute) -> dict[str, Any]:
        """Returns values with which the route works."""
        values = self.values | (self.of_resend if route.path.endswith("/resend") else {})
        values |= {"name": "warehouse", "running": 3} if "/limits/" in route.path else {}
        if route.path.endswith("/sagas"):
            del values["until"]
        values |= {"seen": 0} if route.path.endswith("/keys/retry") else {}
        return {
            name: values[name] for name in route.takes.__struct_fields__ if name in values and f"{{{name}}}" not in route.path
        }

    def address(self, route: DashboardRoute) -> str:
        return f"{route.path.format(**self.values)}?{urlencode(self.fields(route), doseq=True)}"

    def send(self, client: TestClient, route: DashboardRoute, **changed: Any) -> Any:
        how = "params" if route.method == "GET" else "data" if route.format == "html" else "json"
        return client.request(route.method, route.path.format(**self.values), **{how: self.fields(route) | changed})

    def tables(self) -> list[list[str]]:
        return [sorted(map(repr, self.shelf.sql(f"select * from {{s}}.{table}"))) for table in TABLES]

    def acts(self) -> list[str]:
        """Returns the verbs of Anna's audit rows."""
        return [verb for by, verb, *_ in self.shelf.audits() if by == "anna"]

    def close(self) -> None:
        self.backend.close()
        self.shelf.connection.close()


@contextmanager
def served(app: Any) -> Iterator[str]:
    """Serves an ASGI application on a free port, and gives its address."""
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, lifespan="off", ws="none", timeout_keep_alive=300))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = True
            thread.join(HANG_S)
        assert not thread.is_alive()
