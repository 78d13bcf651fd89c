"""The Azure functions of the page on frameworks. The library's own converters make their messages from what a relay sends; this
file stands in for the host, which passes metadata as JSON."""

import base64
import json
import runpy
import sys

import psycopg
import pytest
from azure.functions.eventhub import EventHubTriggerConverter
from azure.functions.meta import Datum
from azure.functions.servicebus import ServiceBusMessageInConverter
from sqlalchemy import event
from sqlalchemy.exc import OperationalError
from sqlalchemy.exc import TimeoutError as PoolTimeout

from bothends import PayloadConflict
from bothends.brokers.contract import Outgoing
from bothends.brokers.servicebus import messages
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.acceptance.recipes import write_files

pytestmark = pytest.mark.slow


def record(id, cents=1450):
    body = json.dumps({"order_id": 17, "cents": cents}).encode()
    return Outgoing("orders.events", b"17", body, [("ce_id", id.encode()), ("ce_source", b"shop")])


def service_bus(sent):
    message = messages.encode(262_144, sent)[0]
    properties = Datum(json.dumps(message.application_properties), "json")
    metadata = {"ApplicationProperties": properties, "UserProperties": properties}
    return ServiceBusMessageInConverter.decode(Datum(b"".join(message.body), "bytes"), trigger_metadata=metadata)


def event_hubs(sent):
    properties = {name: base64.b64encode(value).decode() for name, value in sent.headers}
    metadata = {"Properties": Datum(json.dumps(properties), "json"), "SystemProperties": Datum("{}", "json")}
    return EventHubTriggerConverter.decode(Datum(sent.value, "bytes"), trigger_metadata=metadata)


@pytest.fixture
def db(pg_database):
    apply(open_store(pg_database))
    with psycopg.connect(pg_database, autocommit=True) as connection:
        connection.execute("create table invoices (order_id int, cents int); create table rejected (body bytea, error text)")
        yield connection


@pytest.fixture
def functions(pg_database, db, tmp_path, monkeypatch):
    write_files("inbox-in-frameworks.md", tmp_path, {"postgres@localhost/shop": pg_database.partition("://")[2]})
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "billing", raising=False)
    app = runpy.run_path(str(tmp_path / "function_app.py"))["app"]
    yield {function.get_function_name(): function for function in app.get_functions()}
    sys.modules.pop("billing").engine.dispose()


def counts(db):
    return [db.execute(f"select from {table}").rowcount for table in ("invoices", "bothends.outbox", "rejected")]


def end_sessions(db):
    db.execute(
        "select pg_terminate_backend(pid, 60000) from pg_stat_activity where datname = current_database() "
        "and pid <> pg_backend_pid() and backend_type = 'client backend'"
    )


@pytest.mark.parametrize("trigger", [service_bus, event_hubs])
def test_a_copy_is_dropped_and_an_outage_is_left_to_the_host(functions, db, trigger):
    call = functions[f"from_{trigger.__name__}"].get_user_function()
    call(trigger(record("a")))
    call(trigger(record("a")))
    assert counts(db) == [1, 1, 0]
    end_sessions(db)
    with pytest.raises(OperationalError):
        call(trigger(record("b")))
    call(trigger(record("b")))
    assert counts(db) == [2, 2, 0]


def test_service_bus_gets_a_conflict_back_for_its_dead_letter_queue(functions, db):
    call = functions["from_service_bus"].get_user_function()
    call(service_bus(record("a")))
    with pytest.raises(PayloadConflict):
        call(service_bus(record("a", cents=9900)))
    assert counts(db) == [1, 1, 0]


def test_event_hubs_retries_without_end_so_what_cannot_succeed_is_stored(functions, db):
    function = functions["from_event_hubs"]
    assert function.get_settings_dict("retry_policy")["max_retry_count"] == "-1"
    for sent in (record("a"), record("a", cents=9900), record("b")._replace(value=b"{"), record("c")._replace(headers=[])):
        function.get_user_function()(event_hubs(sent))
    assert counts(db) == [1, 1, 3]


def test_an_event_that_finds_the_pool_empty_is_left_to_the_host(functions, db):
    def no_connection(*_):
        raise PoolTimeout

    call = functions["from_event_hubs"].get_user_function()
    event.listen(sys.modules["billing"].engine, "do_connect", no_connection, once=True)
    with pytest.raises(PoolTimeout):
        call(event_hubs(record("a")))
    call(event_hubs(record("a")))
    assert counts(db) == [1, 1, 0]
