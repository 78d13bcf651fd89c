"""Tables of no known shape are refused before anything is written, and those of a later release only if they say so."""

from contextlib import closing

import pytest

from bothends import ConfigError
from bothends.stores import open_store, schema, schema_detection
from bothends.stores.schema import Migration, apply, migrations, need
from bothends.stores.steps import run

pytestmark = pytest.mark.slow


@pytest.fixture(params=["sqlite", pytest.param("pg_database", marks=pytest.mark.needs("postgresql"))])
def store(request, tmp_path):
    return open_store(f"sqlite:///{tmp_path}/own.db" if request.param == "sqlite" else request.getfixturevalue(request.param))


def ask(store, text):
    with closing(store.connect()) as connection:
        return connection.execute(store.admin.sql(text)).rows


def do(store, *texts, **params):
    with closing(store.connect()) as connection:
        for text in texts:
            connection.execute(store.admin.change(text, **params))


def everything(store):
    with closing(store.connect()) as connection:
        return run(schema_detection.present(store.admin), connection), ask(store, "select * from {s}.meta order by 1")


@pytest.mark.parametrize(
    ("version", "change", "said"),
    [
        (None, "alter table {s}.audit drop column detail", "audit has no column detail; undo the change"),
        (None, "drop table {s}.effects", "effects is missing"),
        (2, "alter table {s}.parked rename column error to fault", "schema version is 2, but .*parked has no column error"),
        (2, "update {s}.meta set value = '5' where name = 'schema_version'", "schema version is 5, but .*, and 3 more"),
        (3, "update {s}.meta set value = '2' where name = 'schema_version'", "requests already exists"),
        (None, "delete from {s}.meta", "has no schema version, but .* already exists"),
        (
            None,
            "update {s}.meta set value = 'six' where name = 'schema_version'",
            "the row schema_version of the table meta is not a number",
        ),
        (None, "alter table {s}.meta rename column value to content", "has no schema version"),
    ],
)
def test_tables_that_were_changed_are_refused_by_name(store, version, change, said):
    apply(store, version)
    do(store, change)
    before = everything(store)
    for act in (apply, need, lambda store: apply(store, 0)):
        with pytest.raises(ConfigError, match=said):
            act(store)
    assert everything(store) == before


def test_a_table_of_another_program_with_one_of_our_names_is_refused(store):
    do(store, *["create schema bothends"] * store.dialect.has_schemas, "create table {s}.outbox (payload text)")
    with pytest.raises(ConfigError, match="outbox already exists; give bothends a schema or database of its own"):
        apply(store)
    assert not ask(store, store.admin.exists().text.replace(":name", "'bothends.meta'"))[0][0]


def test_what_users_have_added_is_no_obstacle(store):
    apply(store, 1)
    do(store, "alter table {s}.audit add column mine text", "create table {s}.mine (n int)")
    apply(store)
    need(store)


@pytest.fixture
def later_release(store, monkeypatch):
    """Migrates as a release with one more migration does, and returns what that release's ``schema apply`` had planned."""
    every = migrations(store.dialect.name)
    apply(store)

    def migrate(first_line=""):
        up = f"{first_line}\nalter table {store.admin.table('audit')} add column more text;"
        with monkeypatch.context() as later:
            later.setattr(schema, "migrations", lambda _: (*every, Migration(len(every) + 1, "later", up, "")))
            later.setattr(schema, "sleep", lambda _: None)
            way = schema.plan(store, schema.shape(store))
            apply(store)
        return way

    return migrate


def register_a_relay(store):
    with closing(store.connect()) as connection:
        run(store.relay.leases.register(name="relay", pid=1, host="web-1", lease_s=1e6, former=None), connection)


@pytest.mark.parametrize("names_us", [False, True])
def test_tables_of_a_later_release_are_used_and_left_alone(store, later_release, names_us):
    latest = schema.status(store).latest
    register_a_relay(store)
    assert later_release(f"-- Oldest code: {latest}" * names_us).rolling
    before = everything(store)
    need(store)
    assert apply(store) == []
    with pytest.raises(ConfigError, match="downgrade the schema with the release that upgraded it"):
        apply(store, latest)
    assert everything(store) == before


def test_code_that_is_older_than_meta_allows_is_refused(store, later_release):
    oldest = schema.status(store).latest + 1
    assert not later_release(f"-- Oldest code: {oldest}").rolling
    assert ask(store, "select value from {s}.meta where name = 'oldest_code'") == [(str(oldest),)]
    for act in (apply, need):
        with pytest.raises(
            ConfigError, match=f"needs a bothends release that supports schema version {oldest}, .*; upgrade bothends"
        ):
            act(store)


def test_a_migration_that_shuts_out_running_code_does_not_begin_under_a_relay(store, later_release):
    register_a_relay(store)
    before = everything(store)
    with pytest.raises(ConfigError, match="stop them all first"):
        later_release(f"-- Oldest code: {schema.status(store).latest + 1}")
    assert everything(store) == before
