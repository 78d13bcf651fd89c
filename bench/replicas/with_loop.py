"""The limit: a hand-written worker with one thread, and the round trips of bothends for each delivery.

It writes a start marker and an inbox row, and stores its position. It has no retries, no timeouts and no second worker, and
relies on there being one producer. Verbs: install, add-singly FIRST COUNT TRAFFIC, work.
"""

from __future__ import annotations

import sys
import time
from typing import Any

import psycopg

from bench.replicas.shape import INSERT, database, given, say_ready, single_messages

_TABLES = """
    create table messages (position bigserial primary key, topic int not null, id int not null);
    create table inbox (consumer int, id int, primary key (consumer, id));
    create table markers (number bigserial primary key, consumer int not null, id int not null);
    create table progress as select 0::bigint as position"""
_READ = "select position, topic, id from messages where position > %s order by position limit 1000"
_MARK = """
    with quick as (select set_config('synchronous_commit', 'off', true))
    insert into markers (consumer, id) select %s, %s from quick returning number"""


def deliver(connection: psycopg.Connection[Any], consumer: int, id: int) -> None:
    [(marker,)] = connection.execute(_MARK, [consumer, id])
    admitted = connection.execute(f"begin; insert into inbox values ({consumer}, {id}) on conflict do nothing".encode())
    admitted.nextset()
    if admitted.rowcount:
        connection.execute(INSERT, [consumer, id, time.monotonic()])
    connection.execute(f"delete from markers where number = {marker}; commit".encode())


def work(connection: psycopg.Connection[Any]) -> None:
    shape, listening = given(), psycopg.connect(database(), autocommit=True)
    listening.execute("listen messages")
    [(position,)] = connection.execute("select position from progress")
    say_ready()
    for _ in listening.notifies():
        if messages := connection.execute(_READ, [position]).fetchall():
            for _, topic, id in messages:
                for consumer in shape.consumers_of([topic]):
                    deliver(connection, consumer, id)
            position = messages[-1][0]
            connection.execute("update progress set position = %s", [position])


def main(verb: str, *words: str) -> None:
    with psycopg.connect(database(), autocommit=True) as connection:
        if verb == "install":
            connection.execute(_TABLES)
        elif verb == "add-singly":
            for id, topics in single_messages(*words):
                with connection.transaction():
                    connection.execute("insert into messages (topic, id) select unnest(%s::int[]), %s", [topics, id])
                    connection.execute("notify messages")
        else:
            work(connection)


if __name__ == "__main__":
    main(*sys.argv[1:])
