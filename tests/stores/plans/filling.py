"""Fills the tables that grow, with rows that are neither due nor old enough to be purged."""

from contextlib import closing, contextmanager

from bothends.stores.steps import Sql

_EVENT = {
    "id": "'e' || g",
    "source": "'shop'",
    "type": "'order.placed'",
    "topic": "'orders'",
    "key": "{key}",
    "body": "{body}",
    "time": "'2026-01-01T00:00:00Z'",
    "version": "1",
}
_KEY = {"consumer": "{full}", "topic": "'orders'", "keyed": "true", "key": "{key}"}
_RECORD = {"record_log": "''", "record_partition": "0", "record_offset": "g", "timestamp_ms": "0", "headers": "{empty}"}
_MESSAGE = _KEY | _RECORD | {"position": "-g", "source": "'shop'", "type": "'t'", "hash": "{key}", "body": "{body}"}
_NAME = {"consumer": "{full}", "source": "'shop'", "id": "'e' || g"}
_INSTANCE = {
    "consumer": "{saga}",
    "key": "{key}",
    "id": "'s' || g",
    "record": "{empty_map}",
    "started": "{unix}",
    "status": "'running'",
}

DELAYED = _EVENT | {"seq": "-g", "lane": "g % 64", "deliver_at": "{in:month_s}"}
ROWS = {
    "delayed": [DELAYED],
    "timers": [_EVENT | {"name": "'timer' || g", "due_at": "{in:month_s}"}],
    "held": [
        _EVENT | {"seq": "-3000000 + g", "lane": "g % 64", "state": "'dead'"},
        _EVENT | {"seq": "-2000000 + g", "lane": "g % 64", "state": "'behind'"},
        _EVENT | {"seq": "-1000000 + g", "lane": "g % 64", "state": "'unavailable'", "topic": "'deleted'"},
    ],
    "sagas": [
        _INSTANCE | {"key": "{closed_key}", "id": "'c' || g", "status": "'finished'", "closed": "{unix}"},
        _INSTANCE | {"fire_at": "{unix} + :month_s", "alarm_at": "{unix} + :month_s", "trouble": "'overdue'"},
        _INSTANCE | {"key": "{stuck_key}", "id": "'u' || g", "alarm_at": "g", "trouble": "'unanswered'"},
    ],
    "given_ids": [{"id": "'e' || g", "source": "'shop'"}],
    "kept": [
        {"source": "'shop'", "topic": "'other'", "at": "{unix}", "count": "1", "size": "1", "manifest": "g", "pages": "1"}
        | {"ids": "{body}", "events": "{body}"}
    ],
    "inbox": [
        _NAME | {"hash": "{key}"},
        _NAME | {"hash": "{key}", "consumer": "{job}", "id": "'2020-' || g"},
        _NAME | {"hash": "{key}", "consumer": "100", "expires": "{unix} + :month_s"},
    ],
    "blocked_keys": [_KEY | {"next_at": "{in:month_s}"}],
    "parked": [_MESSAGE | {"id": "'p' || g"}],
    "dead_letters": [
        _MESSAGE | {"message_id": "'d' || g", "reason": "'failed'", "fingerprint": "'cause' || (g % 3)", "state": state}
        for state in ("'open'", "'done'")
    ],
    "effects": [
        {"consumer": "{full}", "source": "'shop'", "message_id": "'e' || g", "name": "'n'", "state": "'completed'", "key": "''"}
    ],
    "audit": [{"by": "'anna'", "verb": "'dead redrive'", "target": "'letter ' || g"}],
    "requests": [
        {"id": "'r' || g", "source": "'shop'", "type": "'t'", "hash": "{key}", "asked_at": "{ago:day_s}"}
        | {"deadline": "{ago:day_s}", "replied_at": "{ago:day_s}", "reply_type": "'t'", "reply": "{body}"}
    ],
    "tasks": [
        {"id": f"'{state}' || g", "source": "'shop'", "consumer": "'shop.tasks.default'", "topic": "'t'", "call": "'[]'"}
        | {"state": f"'{state}'", "due": "{unix}", "keep_s": "60", "check_at": "{unix} + 3600"}
        for state in ("open", "ended")
    ],
    "sequences": [{"consumer": "{full}", "topic": "'orders'", "key": "'k' || g", "reached": "1"}],
    "manifests": [
        {"consumer": "{full}", "origin": "{origin}", "number": "g", "since": "{unix}", "count": "1", "missing": "g % 2 = 0"}
        | {"pages": "{pages}"}
    ],
    "dropped": [_NAME | {"id": "'x' || g", "at": "{unix}"}],
    "resent_keys": [
        {
            "consumer": "{full}",
            "resend": "'r'",
            "topic": "'orders'",
            "key": "{key}",
            "probes": "1",
            "newest": "0",
            "at": "{unix}",
        }
    ],
    "redrive_jobs": [
        {"state": "'finished'", "by": "'anna'", "reason": "''", "fingerprint": "''", "decisions": "'[]'"}
        | {"at": "{now}", "changed_at": "{now}"}
    ],
    "redrive_letters": [{"job": "0", "position": "g", "letter": "g", "state": "'open'", "redrives": "0"}],
    "meta": [{"name": "'worker:' || (1000 + g / 200) || ': host ' || g", "value": "'1'"}],
}
"""By table, the SQL for the columns of row number ``g``."""

_OLD = "'old' || g"
EXPIRED = [
    (table, ROWS[table][kind] | changed)
    for table, kind, changed in (
        ("given_ids", 0, {"id": _OLD, "given_at": "{ago:year_s}"}),
        ("kept", 0, {"at": "g"}),
        ("inbox", 0, {"id": _OLD, "changed_at": "{ago:year_s}"}),
        ("inbox", 2, {"id": _OLD, "expires": "g"}),
        ("dead_letters", 1, {"changed_at": "{ago:year_s}"}),
        ("effects", 0, {"message_id": _OLD, "changed_at": "{ago:year_s}"}),
        ("requests", 0, {"id": _OLD, "deadline": "{ago:year_s}"}),
        ("tasks", 0, {"id": "'waits' || random()", "check_at": "g"}),  # is looked at, and stays
        ("tasks", 0, {"id": "'lost' || g", "check_at": "g", "due": "g"}),
        ("tasks", 1, {"id": "'over' || g", "check_at": "g"}),
        ("inbox", 0, {"consumer": "{saga}", "id": _OLD, "changed_at": "{ago:year_s}"}),  # instances go with these
        ("sagas", 0, {"key": "{old_key}", "id": _OLD, "closed": "g"}),
        ("dropped", 0, {"id": _OLD, "at": "g"}),
    )
]
"""Rows that the next purge removes."""

PUBLISHED = {
    "outbox": [_EVENT | {"xid": "'3'"}],
    "relay_progress": [
        {"relay": "0", "lanes": "-1", "hwm": "(select max(seq) from {s}.outbox)", "snapshot": "pg_current_snapshot()"}
    ],
}
"""Only PostgreSQL keeps rows in these."""

_CALL = {"task_id": "'t' || g", "task": "'shop.note'", "queue": "'celery'", "due_at": "{now}", "changed_at": "{now}"}
CELERY = {"celery_calls": [_CALL | {"id": "'ended' || g", "state": "'ended'", "deadline": "{in:day_s}", "note": "'succeeded'"}]}
"""A service without Celery need not read these."""


def add_rows(store, connection, table, columns, count, **values):
    def blob(text):
        return f"cast({text} as blob)" if store.dialect.name == "sqlite" else f"convert_to({text}, 'UTF8')"

    values |= {
        "key": blob("'k' || g"),
        **{f"{kind}_key": blob(f"'{kind}' || g") for kind in ("closed", "stuck", "old")},
        "body": blob(repr("x" * 100)),
        "empty": "x'90'" if store.dialect.name == "sqlite" else "decode('90', 'hex')",
        "empty_map": "x'80'" if store.dialect.name == "sqlite" else "decode('80', 'hex')",
        "pages": blob("'[[1.0,' || :brace || '\"order.placed\":[\"lost' || g || '\"]' || :end || ']]'"),
    }
    listed = ", ".join(columns.values())
    for name, value in values.items():
        listed = listed.replace(f"{{{name}}}", str(value))
    connection.execute(
        store.admin.change(
            f"insert into {{s}}.{table} ({', '.join(columns)}) "
            f"with recursive n (g) as (select 1 union all select g + 1 from n where g < {count}) select {listed} from n",
            month_s=30 * 86_400.0,
            day_s=86_400.0,
            year_s=365 * 86_400.0,
            brace="{",
            end="}",
        )
    )


def add_expired(store, connection, **values):
    with _writing(store, connection):
        for table, columns in EXPIRED:
            add_rows(store, connection, table, columns, 3, **values)


@contextmanager
def _writing(store, connection):
    connection.begin()
    if store.dialect.has_server:
        connection.execute(Sql("select set_config('bothends.commit', pg_current_xact_id()::text, true)"))
    yield
    connection.commit()


def fill(store, connection, count, **values):
    """Gives each table ``count`` rows or more. ``values`` are the numbers of the consumers, and of a row of ``sources``."""
    tables = ROWS | CELERY | (PUBLISHED if store.dialect.keeps_published else {})
    with _writing(store, connection):
        for table, kinds in tables.items():
            for columns in kinds:
                add_rows(store, connection, table, columns, count, **values)


def keep_autovacuum_away(store):
    """Leaves it to the test when statistics are gathered."""
    with closing(store.connect()) as connection:
        found = Sql(
            "select oid::regclass::text from pg_class where relkind = 'r' and relnamespace::regnamespace::text ~ 'bothends'"
        )
        for (table,) in connection.execute(found).rows:
            connection.execute(Sql(f"alter table {table} set (autovacuum_enabled = false)"))
