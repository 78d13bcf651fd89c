"""Reads whole tables without bothends, checks what they hold before the upgrade, and compares them afterwards."""

import sqlite3
from collections import Counter
from contextlib import closing

from tests.releases.stored.sites import SQLITE

_RENAMED = {("blocked_keys", "drainer"): "worker"}


def tables(site):
    """Returns the rows of each table by its name without prefix, and the counters of ids as the table ``counters``."""
    return of_file(site.folder / "shop.db") if site.database == SQLITE else of_postgresql(site.database, "bothends", "public")


def of_postgresql(url, *schemas):
    import psycopg
    from psycopg.rows import dict_row
    from psycopg.types.string import TextLoader

    with psycopg.connect(url, row_factory=dict_row) as connection:
        if "bothends_broker" in schemas:  # it has the time 'infinity'
            connection.adapters.register_loader("timestamptz", TextLoader)
        names = connection.execute(
            "select relname, oid::regclass::text as whole from pg_class where relkind in ('r', 'p') and not relispartition "
            "and relnamespace::regnamespace::text = any(%s)",
            [list(schemas)],
        ).fetchall()
        found = {one["relname"]: connection.execute(f"select * from {one['whole']}").fetchall() for one in names}
        counters = connection.execute("select sequencename, last_value from pg_sequences order by 1, 2").fetchall()
        return found | {"counters": counters}


def log(site):
    """Returns the embedded log's topics and records."""
    found = of_file(site.folder / "events.db")
    return {name: found[name] for name in ("topics", "partitions", "records")}


def of_file(path):
    with closing(sqlite3.connect(path)) as connection:
        names = [name for (name,) in connection.execute("select name from sqlite_master where type = 'table'")]
        connection.row_factory = sqlite3.Row
        return {
            name.removeprefix("bothends_").replace("sqlite_sequence", "counters"): [
                dict(row) for row in connection.execute(f"select * from {name}")
            ]
            for name in names
        }


def text(value):
    return value.decode() if isinstance(value, bytes) else value


def check_every_kind_is_there(found, release):
    """Checks the tables as the release left them. Unread records are in the broker, where ``status`` finds them later."""

    def count(table, *columns):
        return Counter(" ".join(str(text(row[column])) for column in columns) for row in found[table])

    away = "place" if release.first_line else "unavailable"
    assert {"waiting-given"} <= set(count("outbox", "id"))
    assert sum(b"waiting" in row["body"] for row in found["outbox"]) == 6
    assert [text(row["key"]) for row in found["delayed"]] == ["g"]
    assert count("held", "key", "state") == {"w dead": 1, "w behind": 1, "x retrying": 1, "x behind": 1, f"y {away}": 2}
    assert set(count("inbox", "state")) == {"p", "k", "d", "x"}
    assert count("inbox", "id")["given-1"] == 2
    assert {"b retrying", "j held", "k retrying", "l held", "p retrying"} <= set(count("blocked_keys", "key", "state"))
    assert count("parked", "key")["b"] == 3
    assert count("dead_letters", "record_key", "state", "reason") == dict.fromkeys(
        [
            "c open permanent",
            "d discarded permanent",
            "e open permanent",
            "f open permanent",
            "j open permanent",
            "l open outcome_unknown",
            "n open undecodable",
            "q open permanent",
            "r open undecodable",
        ],
        1,
    )
    assert [text(row["record_key"]) for row in found["dead_letters"] if row["edited_hash"]] == ["e"]
    assert count("effects", "state") == {"completed": 6, "not_sent": 2, "unknown": 1}
    assert count("handled", "consumer")["receipts"] == 2
    assert [row["name"].rpartition(".")[2] for row in found["consumers"] if row["paused"]] == ["archive"]
    assert {"dead discard", "dead edit", "consumers pause", "outbox retry"} <= set(count("audit", "verb"))
    if not release.first_line:
        assert all(found[table] for table in ("given_ids", "requests", "sequences", "redrive_jobs", "dead_holds"))
        assert count("blocked_keys", "state")["gap"] == count("inbox", "id")["marked-1"] == 1


def check_nothing_is_lost(before, after, may_grow=()):
    """Checks that each row is still there, with the value of each column. Only three tables may have more rows,
    and those in ``may_grow``."""
    for table, rows in before.items():
        assert table in after
        if not rows:
            continue
        columns = [_RENAMED.get((table, column), column) for column in rows[0]]
        old = Counter(
            tuple(_today(table, column, value) for column, value in row.items())
            for row in rows
            if table != "meta" or row["name"] not in ("schema_version", "oldest_code")
        )
        new = Counter(tuple(_hashable(row[column]) for column in columns) for row in after[table])
        assert not old - new, f"{table} lost rows of {columns}; it has gained {new - old}"
        assert table in ("meta", "counters", "audit", *may_grow) or old == new, table


def _today(table, column, value):
    return "unavailable" if (table, column, value) == ("held", "state", "place") else _hashable(value)


def _hashable(value):
    return tuple(value) if isinstance(value, list) else value
