"""The tables of the first release become today's, by command or by hand, and never under a relay that runs."""

import re
import sqlite3
import uuid
from contextlib import closing, suppress
from datetime import timedelta

import psycopg
import pytest

from bothends import ConfigError, DuplicateEventId, Service, running
from bothends.base.system.processes import this_process
from bothends.stores import open_store, schema, schema_detection
from bothends.stores.migration_files import newest, statements
from bothends.stores.steps import Sql, run
from tests.engine.worker.conftest import Placed
from tests.releases.listed import RELEASES
from tests.releases.stored import rows
from tests.releases.stored.record import load
from tests.releases.stored.sites import SQLITE, Site
from tests.stores.test_shape import ask, do
from tests.waiting import until

pytestmark = pytest.mark.slow

POSTGRESQL = pytest.param("pg_database", marks=pytest.mark.needs("postgresql"))
only_postgresql = pytest.mark.parametrize("site", [POSTGRESQL], indirect=True)
_GUARD = "first_release"
"""In the names of triggers that only carried-over tables have."""
_DEFINITIONS = """
    select c.relname || ' ' || attname || ' ' || attnotnull || attidentity::text || coalesce(pg_get_expr(adbin, adrelid), '')
    from pg_class c join pg_attribute on attrelid = c.oid left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
    where relnamespace = :space::regnamespace and relkind in ('r', 'p') and attnum > 0 and not attisdropped
    union all select indexdef from pg_indexes where schemaname = :name
    union all select pg_get_triggerdef(t.oid) from pg_trigger t join pg_class c on c.oid = tgrelid
    where relnamespace = :space::regnamespace and not tgisinternal
    union all select pg_get_functiondef(oid) from pg_proc where pronamespace = :space::regnamespace
    union all select sequencename || data_type || max_value from pg_sequences where schemaname = :name"""


@pytest.fixture(params=["", POSTGRESQL], ids=["sqlite", "postgresql"])
def site(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = Site(RELEASES[0], tmp_path, request.getfixturevalue(request.param) if request.param else SQLITE)
    load(made)
    return made


@pytest.fixture
def store(site):
    return open_store(site.database)


def definitions(store):
    """Returns columns, indexes, triggers and functions, without comments and the schema's name."""
    with closing(store.connect()) as connection:
        parts = run(schema_detection.present(store.admin), connection)
        if store.dialect.has_server:
            texts = connection.execute(Sql(_DEFINITIONS, {"space": store.schema, "name": store.schema})).rows
        else:
            texts = connection.execute(
                Sql(
                    "select sql from sqlite_master where name glob 'bothends_*' and type <> 'table' "
                    "and name <> 'bothends_consumers_group_name' union all "  # in a new database it is a constraint
                    'select t.name || c.name || c."notnull" || c.pk || '
                    "iif(c.name in ('group_name', 'seen_at', 'record_log'), '', coalesce(dflt_value, '')) "
                    "from sqlite_master t, pragma_table_info(t.name) c where t.name glob 'bothends_*'"
                )
            ).rows
    return (
        {name: [part for part in some if _GUARD not in part] for name, some in parts.items()},
        sorted(re.sub(r"\s*--.*|ordered_\w+", "", text).replace("anew", "bothends") for (text,) in texts if _GUARD not in text),
    )


def new_tables(store):
    fresh = open_store(store.url, "anew") if store.dialect.has_server else open_store("sqlite:///anew.db")
    schema.apply(fresh)
    return definitions(fresh)


def by_hand(store, text):
    if store.dialect.has_server:
        with psycopg.connect(store.url) as connection:
            connection.execute(text.encode())
    else:
        with closing(sqlite3.connect("shop.db")) as connection:
            connection.executescript(f"begin; {text} commit;")


def test_the_first_tables_become_those_of_a_new_database(store):
    before = schema.status(store)
    assert (before.version, before.pending[:2], before.ok) == (5, ["first_line", "0002_markers"], False)
    assert schema.apply(store) == [f"{name} up" for name in before.pending]
    assert definitions(store) == new_tables(store)
    assert schema.apply(store) == []


def test_the_script_makes_the_first_tables_those_of_a_new_database(site, store):
    before = rows.tables(site)
    text = schema.script(store, first_line=True)
    assert text.startswith("-- Not for a rolling upgrade")
    by_hand(store, text)
    rows.check_nothing_is_lost(before, rows.tables(site))
    assert schema.status(store).ok
    assert definitions(store) == new_tables(store)


def test_the_script_for_todays_version_5_fails_on_them(site, store):
    before = rows.tables(site)
    with pytest.raises((sqlite3.OperationalError, psycopg.errors.UndefinedColumn), match="group_name"):
        by_hand(store, schema.script(store, since=5))
    assert rows.tables(site) == before


def test_the_first_tables_are_upgraded_after_a_client_ran_the_wrong_script_in_spite_of_its_errors(store):
    with closing(store.connect()) as connection:
        for statement in statements(schema.script(store, since=5), ""):
            with suppress(psycopg.errors.UndefinedColumn, psycopg.errors.UndefinedTable, sqlite3.OperationalError):
                connection.execute(Sql(statement, rows=False))
    assert (schema.status(store).version, schema.status(store).ok) == (newest(), False)
    schema.apply(store)
    assert definitions(store) == new_tables(store)


def test_nothing_runs_on_the_first_tables(store):
    with pytest.raises(ConfigError, match=r"the tables of the first release.*; run `bothends schema apply`"):
        schema.need(store)


def test_a_part_of_the_first_line_is_refused(site, store):
    do(store, "alter table {s}.relays drop column reason", "update {s}.meta set value = '4' where name = 'schema_version'")
    before = rows.tables(site)
    with pytest.raises(ConfigError, match=r"unexpected structure: their schema version is 4.*the release that began them"):
        schema.apply(store)
    assert rows.tables(site) == before


def test_the_first_tables_can_be_removed(store):
    schema.apply(store, 0)
    assert schema.shape(store) == (0, schema.status(store).latest, 1, False, ())


def lease(store, process):
    with closing(store.connect()) as connection:
        leases = store.relay.leases
        run(leases.register(name="relay", pid=4711, host="web-1", lease_s=1e6, former=None, process=process), connection)


@pytest.mark.parametrize("process", ["web-1/7:4711:99", None], ids=["elsewhere", "here"])
def test_a_relay_that_runs_is_named_and_nothing_is_changed(site, store, monkeypatch, process):
    lease(store, process or this_process(store.dialect.has_server))
    before = rows.tables(site)
    monkeypatch.setattr(schema, "sleep", lambda _: None)
    with pytest.raises(ConfigError, match=r"nothing was changed in .*: a relay is running \(process 4711 on web-1\); .* stop"):
        schema.apply(store)
    assert rows.tables(site) == before


def test_the_lease_of_a_relay_that_was_killed_elsewhere_is_waited_for(store, monkeypatch, caplog):
    lease(store, "web-1/7:4711:99")
    monkeypatch.setattr(schema, "sleep", lambda _: do(store, "update {s}.relays set lease_until = {ago:s}", s=1.0))
    assert schema.apply(store)[0] == "first_line up"
    assert sum(text.startswith("migration_waits") for text in caplog.messages) == 1


def test_the_lease_of_a_relay_that_was_killed_on_this_machine_is_not_waited_for(store, caplog):
    lease(store, f"{this_process(store.dialect.has_server)}0")
    assert schema.apply(store)[0] == "first_line up"
    assert [text.split()[0] for text in caplog.messages] == ["older_releases_unsupported"]


@only_postgresql
def test_a_worker_that_runs_is_waited_for_and_named(store, monkeypatch):
    """It would fail each message, and with ``mode="topic"`` publish it to a retry topic that is read no more."""
    monkeypatch.setattr(schema, "sleep", lambda _: None)
    with closing(store.connect(name="bothends shop.mails keeper")), pytest.raises(ConfigError, match=r"mails keeper.*stop"):
        schema.apply(store)
    until(lambda: not ask(store, "select 1 from pg_stat_activity where application_name = 'bothends shop.mails keeper'"))
    with closing(store.connect(name="bothends other.mails keeper")):
        assert schema.apply(store)[0] == "first_line up"


@pytest.mark.parametrize(
    "statement",
    [
        "update {s}.held set state = 'place'",
        "insert into {s}.held (seq, lane, id, source, type, topic, time, version, state) "
        "values (999, 0, '', '', '', '', '', 1, 'place')",
        "insert into {s}.consumers (name, service) values ('eu-shop.mails', "
        "'shop') on conflict (name) do update set owner = ''",
    ],
    ids=["holds again", "holds", "registers"],
)
def test_the_first_release_cannot_go_on_afterwards(store, statement):
    schema.apply(store)
    with pytest.raises((sqlite3.IntegrityError, psycopg.IntegrityError)):
        do(store, statement)


@only_postgresql
def test_a_slot_of_messages_that_would_not_outlast_the_migration_stops_it(store):
    def limit(change, value):
        do(store, f"alter system {change}", "select pg_reload_conf()")
        until(lambda: ask(store, "show max_slot_wal_keep_size") == [(value,)])

    [(before,)] = ask(store, "show max_slot_wal_keep_size")
    do(
        store,
        "alter table {s}.parked alter body set storage external",
        "update {s}.parked set body = repeat('x', 45000000)::bytea where position = (select min(position) from {s}.parked)",
    )
    slots = store.relay.log(messages=True).slots
    with closing(store.connect()) as connection:
        slot = run(slots.prepare(), connection)
        try:
            limit("set max_slot_wal_keep_size = '64MB'", "64MB")
            with pytest.raises(ConfigError, match=f"the slot {slot} would lose its events; raise max_slot_wal_keep_size"):
                schema.apply(store)
        finally:
            limit("reset max_slot_wal_keep_size", before)
            run(slots.remove(), connection)
    assert schema.shape(store).first_line


@only_postgresql
def test_applications_add_events_while_the_migration_is_open(store):
    """Only migration 16 locks the outbox, when the tables have been carried over."""
    with closing(store.connect()) as migrating, psycopg.connect(store.url, options="-c lock_timeout=1ms") as application:
        migrating.begin()
        run(schema.migrate(store, 15), migrating)
        ids = {Service("shop").outbox.add(application, {}, type="t", id=given) for given in (None, "given")}
        migrating.commit()
        ids.add(Service("shop").outbox.add(application, {}, type="t", id="given afterwards"))
    assert {id_ for (id_,) in ask(store, "select id from {s}.outbox where type = 't'")} == ids


def test_what_users_have_added_stays(store):
    do(
        store,
        "create view mine as select name from {s}.consumers",
        "alter table {s}.consumers add column pager text",
        "update {s}.consumers set pager = name",
        "create index my_index on {s}.consumers (owner)",
    )
    names = ask(store, "select * from mine order by 1")
    schema.apply(store)
    assert ask(store, "select * from mine order by 1") == ask(store, "select pager from {s}.consumers order by 1") == names
    assert any("index (owner)" in parts for parts in definitions(store)[0].values())


@only_postgresql
def test_a_view_that_is_in_the_way_is_named(store):
    do(store, "create view mine as select consumer from {s}.dead_letters")
    with pytest.raises(ConfigError, match=r"nothing was changed in .* view mine .*; drop that object"):
        schema.apply(store)
    assert schema.shape(store).first_line


def test_a_consumer_that_is_added_later_has_a_heartbeat(store):
    schema.apply(store)
    with closing(store.connect()) as connection:
        connection.begin()
        run(store.inbox.register(name="later", service="shop", owner="", start_at="earliest", topics=["t"]), connection)
        connection.commit()
    assert ask(store, "select group_name from {s}.consumers where name = 'later' and {age:seen_at} < 3600") == [("later",)]


async def test_a_start_that_is_refused_leaves_the_log_to_the_first_release(site, monkeypatch):
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", site.database)
    monkeypatch.setenv("BOTHENDS_BROKER_URL", site.broker)
    shop = Service("shop")
    shop.consumer("ledger", topic="orders", inbox_keep=timedelta(days=30)).handle(Placed)(lambda event, ctx: None)
    with pytest.raises(ConfigError, match="the tables of the first release"):
        async with running(shop):
            pass
    with closing(sqlite3.connect("events.db")) as log:
        assert log.execute("pragma user_version").fetchone() == (1,)


@only_postgresql
def test_roles_keep_their_rights_and_gain_no_others(store):
    app, relay = (f"role {uuid.uuid4().hex}" for _ in range(2))
    lines = schema.grants("bothends", app, "add").replace(', "bothends".given_ids', "").splitlines()
    adding = "\n".join(line for line in lines if ".timers " not in line)
    with psycopg.connect(store.url, autocommit=True) as connection:
        connection.execute(f'''create role "{app}"; create role "{relay}";
            alter default privileges revoke execute on functions from public;
            revoke execute on all functions in schema bothends from public;
            {schema.grants("bothends", relay, "run")}
            {adding}''')
        try:
            schema.apply(store)
            tables = "select relname from pg_class where relnamespace = 'bothends'::regnamespace and relkind in ('r', 'p')"
            allowed = connection.execute(f"{tables} and has_table_privilege(%s, oid, 'select, insert') order by 1", [app])
            assert allowed.fetchall() == [("given_ids",), ("outbox",), ("timers",)]
            for right in ("select", "insert", "update", "delete"):
                assert connection.execute(f"{tables} and not has_table_privilege(%s, oid, %s)", [relay, right]).fetchall() == []
            assert (
                connection.execute(
                    "select proname from pg_proc where pronamespace = 'bothends'::regnamespace and "
                    "proname <> 'outbox_move_overtaken' and "  # only a trigger calls it, with its owner's rights
                    "prorettype <> 'trigger'::regtype and not has_function_privilege(%s, oid, 'execute')",
                    [relay],
                ).fetchall()
                == []
            )
            with connection.transaction():
                connection.execute(f'set local role "{app}"')
                Service("shop").outbox.add(connection, {}, type="t", id="given")
                with pytest.raises(DuplicateEventId):
                    Service("shop").outbox.add(connection, {}, type="t", id="given")
        finally:
            connection.execute(f'drop owned by "{app}", "{relay}"; drop role "{app}", "{relay}"')
