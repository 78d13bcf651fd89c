"""A call bypasses the outbox only for a documented reason, and is then logged unless the caller has asked for it."""

import pytest

from tests.celery.test_sending import sent_directly

pytestmark = pytest.mark.slow

NO_NETWORK = """
import sys

def refuse(event, arguments):
    if event == "socket.getaddrinfo":
        sys.exit("the call went to the network")
sys.addaudithook(refuse)
"""


def bypasses(output):
    return [line for line in output.splitlines() if "call_bypassed" in line]


@pytest.mark.parametrize(
    ("url", "setting"),
    [
        ("amqps://user:secret@127.0.0.1/shop", ""),
        ("amqp://user:secret@localhost", "CELERY_BROKER_USE_SSL = True"),
        ("amqps://127.0.0.1/shop;amqps://127.0.0.2/shop", ""),
    ],
    ids=["amqps", "broker_use_ssl", "failover"],
)
def test_a_broker_url_without_a_port_is_the_applications(on_redis, url, setting):
    on_redis.migrate()
    on_redis.settings(f"CELERY_BROKER_URL = {url!r}\n{setting}")
    on_redis.write("no_network.py", NO_NETWORK)
    on_redis.script("""
        with transaction.atomic():
            import no_network
            note.delay("through the pool")
            note.apply_async(["on its own connection"], connection=app.connection_for_write())
    """)
    assert on_redis.stored() == ["note", "note"]


def test_each_bypass_that_the_caller_did_not_ask_for_is_logged_once(on_redis):
    on_redis.migrate()
    output = on_redis.script("""
        from celery import Celery

        other = Celery("other", broker="memory://", set_as_current=False)
        elsewhere = app.connection_for_write("memory://user:secret@localhost/")
        for _ in range(2):
            app.send_task("stored")
            app.send_task("asked", outbox=False)
            app.send_task("asked", outbox=False, connection=elsewhere)
            other.send_task("asked", outbox=False)
            app.send_task("other_broker", connection=elsewhere)
            other.send_task("other_object")
    """)
    broker, application = bypasses(output)
    assert "task=other_broker" in broker
    assert "memory://" in broker
    assert "secret" not in broker
    assert "task=other_object" in application
    assert "Celery object" in application
    assert on_redis.stored() == ["stored"] * 2


def test_a_retry_and_a_call_in_a_test_are_logged_as_information(on_redis):
    on_redis.migrate()
    output = on_redis.script("""
        import logging
        from celery._state import _task_stack
        from django.test.utils import setup_test_environment

        logging.basicConfig(level=logging.INFO)
        _task_stack.push(note)
        note.push_request(id="running", args=["retry"], kwargs={}, called_directly=False, delivery_info={})
        note.retry(throw=False)
        _task_stack.pop()
        setup_test_environment()
        note.delay("test")
    """)
    retry, test = bypasses(output)
    assert retry.startswith("INFO")
    assert "retry()" in retry
    assert test.startswith("INFO")
    assert "Django's tests" in test
    assert sent_directly(on_redis) == ["retry", "test"]


def test_without_tables_only_a_call_outside_a_transaction_goes_to_the_broker(on_each_database):
    output = on_each_database.script("""
        import pytest

        with pytest.raises(Exception, match="meta|tables"), transaction.atomic():
            note.delay("inside")
        note.delay("outside")
    """)
    assert (sent_directly(on_each_database), output.count("call_not_stored")) == (["outside"], 1)


def test_a_call_goes_to_the_broker_while_the_database_is_read_only(on_redis):
    on_redis.migrate()
    output = on_redis.script("""
        database, cursor = connection.settings_dict["NAME"], connection.cursor()
        cursor.execute(f'alter database "{database}" set default_transaction_read_only = on')
        note.delay("sent")
        cursor.execute(f'alter database "{database}" reset default_transaction_read_only')
        note.delay("stored")
    """)
    assert (sent_directly(on_redis), on_redis.stored()) == (["sent"], ["note"])
    assert "call_not_stored" in output
    assert "read-only" in output
