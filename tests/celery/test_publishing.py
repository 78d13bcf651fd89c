"""What the relay gives to Celery's broker, and what operators see while calls wait."""

from contextlib import closing

import pytest
from celery import Celery

from bothends.celery.broker import CeleryBroker
from tests.brokers.test_redis import Server
from tests.celery.project import first_argument
from tests.ports import reserved_port

pytestmark = pytest.mark.slow

HANDLER = """
from bothends.django import service
from shop.events import OrderPlaced
from shop.tasks import effect, note

@service.consumer("orders", owner="shop").handle(OrderPlaced)
def handle(order):
    effect(order.order)
    note.delay(f"called by the handler of {order.order}")
"""


def take(project, queue, count):
    messages = []
    project.until(lambda: len(project.take(queue, messages)) >= count)
    return messages


def test_a_message_is_the_same_as_if_it_was_sent_directly(project):
    urgent = project.queue("urgent")
    project.settings(f"""
        from kombu import Exchange, Queue
        CELERY_TASK_QUEUES = [Queue({urgent!r}, Exchange({urgent!r}, "topic"), "urgent.#", max_priority=9)]
        CELERY_TASK_ROUTES = {{"shop.tasks.note": {{"queue": {urgent!r}, "routing_key": "urgent.note"}}}}
    """)
    project.migrate()
    project.script("""
        from datetime import UTC, datetime
        from decimal import Decimal

        options = dict(task_id="same", eta=datetime(2020, 1, 1, tzinfo=UTC), expires=datetime(2030, 1, 1, tzinfo=UTC))
        options |= dict(priority=6, headers={"tenant": "ada"}, compression="gzip", time_limit=9, link=total.s("next"))
        for outbox in (False, True):
            note.apply_async([Decimal("1.50")], outbox=outbox, **options)
    """)
    project.relay()
    direct, relayed = take(project, "urgent", 2)
    added = {name: relayed.headers.pop(name) for name in ("bothends_call", "bothends_publish")}
    assert all(added.values())
    assert 0 < int(direct.properties.pop("expiration")) - int(relayed.properties.pop("expiration")) < 600_000
    for message in (direct, relayed):
        message.properties.pop("delivery_tag", None)
    assert (relayed.body, relayed.headers, relayed.properties) == (direct.body, direct.headers, direct.properties)
    assert relayed.delivery_info["routing_key"] == direct.delivery_info["routing_key"] == "urgent.note"


def test_a_full_queue_holds_up_no_other_and_a_deleted_one_is_declared_again(on_rabbitmq):
    project = on_rabbitmq
    project.settings(f"""
        from kombu import Queue
        LIMITED = {{"x-max-length": 1, "x-overflow": "reject-publish"}}
        CELERY_TASK_QUEUES = [Queue({project.queue("default")!r}), Queue({project.queue("full")!r}, queue_arguments=LIMITED)]
        CELERY_TASK_SEND_SENT_EVENT, CELERY_EVENT_EXCHANGE = True, {project.queue("slow")!r}
    """)
    project.migrate()
    project.script(f"""
        with transaction.atomic():
            for number in range(3):
                note.apply_async([number], queue={project.queue("full")!r})
                note.delay(number)
    """)
    project.relay()
    assert sorted(map(first_argument, take(project, "default", 3))) == [0, 1, 2]
    project.until(lambda: project.calls().count("held") == 2)
    with project.connect() as connection:
        connection.default_channel.queue_delete(project.queue("default"))
    project.script("note.delay('after the deletion')")
    assert list(map(first_argument, take(project, "default", 1))) == ["after the deletion"]
    assert sorted(map(first_argument, take(project, "full", 3))) == [0, 1, 2]


def test_while_the_broker_is_down_calls_wait_in_view_and_events_flow(project, proxy_before):
    proxy, url = proxy_before(project.broker)
    project.write("shop/handlers.py", HANDLER)
    project.settings('from datetime import timedelta; BOTHENDS["OPTIONS"] = {"outbox_keep": timedelta(days=1)}')
    project.migrate()
    proxy.cut("server")
    project.relay("run", BROKER=url)
    program = """
        with transaction.atomic():
            note.delay("waits")
            outbox.add(OrderPlaced("17"))
    """
    project.script(program, BROKER=url)
    project.until(lambda: project.effects() == ["17"] and project.calls() == ["held", "held"])
    topic = f"celery.{project.queue('default')}.shop.tasks.note"
    [outbox] = project.json("status")["outboxes"]
    assert [row["held"] for row in outbox["topics"] if row["topic"] == topic] == [2]
    health = project.manage("bothends", "health", status=1)
    assert topic in health
    assert "bothends doctor`" in health
    assert "Celery calls are held" in health
    assert "topics create" not in health
    assert topic in project.manage("bothends", "metrics")
    doctor = project.manage("bothends", "doctor", status=1, BROKER=url)
    assert "cannot be reached, so calls wait in the outbox" in " ".join(doctor.split())
    assert topic not in doctor + project.manage("bothends", "topics", "check")
    proxy.restore("server")
    assert sorted(map(first_argument, take(project, "default", 2))) == ["called by the handler of 17", "waits"]
    project.until(lambda: "held" not in project.calls())
    project.manage("bothends", "health")


def test_a_silent_broker_does_not_stop_the_relay(project, proxy_before):
    proxy, url = proxy_before(project.broker)
    project.migrate()
    project.relay(BROKER=url)
    project.script("note.delay('before')", BROKER=url)
    take(project, "default", 1)
    proxy.silence("server", "answers")
    project.script("note.delay('during')", BROKER=url)
    project.until(lambda: "held" in project.calls())
    proxy.restore("server")
    project.until(lambda: project.calls() == ["sent", "sent"])
    assert set(map(first_argument, project.take("default"))) == {"during"}


def test_with_ignored_results_a_call_needs_no_result_backend_and_doctor_does_not_warn(on_redis, proxy_before):
    proxy, url = proxy_before(on_redis.broker)
    on_redis.settings(f"CELERY_BROKER_URL = CELERY_RESULT_BACKEND = {url!r}; CELERY_TASK_IGNORE_RESULT = True")
    on_redis.migrate()
    proxy.cut("server")
    on_redis.script("with transaction.atomic(): note.delay('waits')")
    assert on_redis.stored() == ["note"]
    report = on_redis.json("doctor", status=1)
    rules = [risk["rule"] for risk in report["risks"] if risk["where"].startswith("celery")]
    assert rules == ["celery-broker"]


def test_doctor_names_celerys_broker(project):
    project.migrate()
    ignored = [f"--ignore={rule}" for rule in ("topic", "persistence", "fsync", "broker-fsync")]  # test servers are not durable
    output = project.manage("bothends", "doctor", *ignored)
    assert f"celery broker {project.broker.partition(':')[0]}://" in output


DURABLE = ("--appendfsync", "always")
NOT_SHOWN = [("unknown", "eviction"), ("unknown", "fsync")]


@pytest.mark.needs("redis")
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        pytest.param(DURABLE, [], id="durable"),
        pytest.param((), [("warning", "fsync")], id="everysec"),
        pytest.param(("--appendonly", "no"), [("error", "persistence"), ("unknown", "fsync")], id="default"),
        pytest.param((*DURABLE, "--maxmemory-policy", "allkeys-lru"), [("error", "eviction")], id="cache"),
        pytest.param(("--rename-command", "CONFIG", ""), [("unknown", "fsync")], id="no-config"),
        pytest.param(("--user", "default", "on", "nopass", "~*", "&*", "+@all", "-@dangerous"), NOT_SHOWN, id="no-info"),
        pytest.param(("--rename-command", "INFO", "", "--rename-command", "TIME", ""), NOT_SHOWN, id="info-removed"),
    ],
)
def test_doctor_reports_a_redis_that_can_lose_calls(tmp_path, options, expected):
    with reserved_port() as port, closing(Server(tmp_path, port, *options)) as server:
        risks = CeleryBroker(Celery(broker=server.url, set_as_current=False), None).risks()
    assert [(risk.level, risk.rule) for risk in risks] == expected
    assert not any("persistence=unchecked" in risk.fix for risk in risks)  # Celery's URL has no such option


def test_a_relay_that_cannot_publish_to_celery_never_gets_a_call(on_redis):
    project = on_redis
    project.settings('if "OLD" in os.environ: del BOTHENDS["CELERY"]')
    project.write("shop/handlers.py", HANDLER)
    old = {"OLD": "1"}
    project.migrate()
    old_relay = project.relay(**old)
    project.until(lambda: project.sql("select 1 from bothends.relays"))
    assert "cannot publish to celery" in project.script("with transaction.atomic(): note.delay('refused')", status=1)
    project.relay()
    project.until(lambda: old_relay.poll() is not None)
    project.script("note.delay('sent')")
    assert list(map(first_argument, take(project, "default", 1))) == ["sent"]
    assert "celery" in project.manage("bothends", "relay", status=old_relay.returncode, **old)
    assert old_relay.returncode


def test_the_first_call_keeps_other_relays_from_starting(on_each_database):
    project = on_each_database
    project.settings('if "OLD" in os.environ: del BOTHENDS["CELERY"]')
    project.write("shop/handlers.py", HANDLER)
    project.migrate()
    project.script("""
        with transaction.atomic():
            note.delay("rolled back with the mark")
            note.delay("so is this")
            transaction.set_rollback(True)
        note.delay("waits")
    """)
    refused = project.relay(OLD="1")
    project.until(refused.poll)
    assert "has calls for celery, which this relay cannot publish" in project.log()
    project.relay()
    assert list(map(first_argument, take(project, "default", 1))) == ["waits"]
