"""The application, with or without Django. Every release since 0.2.0 runs it, so it uses only what they share.

Each handler and task writes a row into ``handled``, which has no unique constraint. With ``DEPOT_TROUBLE`` it then fails as the
first word of its name says.
"""

import os
import sqlite3
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import timedelta

from bothends import Permanent, Retry, Service, event

DATABASE, NAME = os.environ["DEPOT_DATABASE"], os.environ["DEPOT_NAME"]
TOPIC = f"{NAME}.parcels"
DJANGO = "DJANGO_SETTINGS_MODULE" in os.environ
FOR_EVER = timedelta(days=3_650)
"""The longest that is allowed. Purges are off too, so the age of recorded data does not matter."""
PATIENT = Retry(attempts=None, first_s=0.3, factor=1)


@event("depot.parcel", key="key", topic=TOPIC)
@dataclass(frozen=True)
class Parcel:
    key: str
    name: str


def connect():
    if DATABASE.startswith("sqlite"):
        return sqlite3.connect(DATABASE.removeprefix("sqlite:///"), timeout=90)
    import psycopg

    return psycopg.connect(DATABASE)


@contextmanager
def transaction():
    """Yields a function that adds an event."""
    if DJANGO:
        from django.db.transaction import atomic

        from bothends.django import outbox

        with atomic():
            yield outbox.add
        return
    with closing(connect()) as connection:
        if isinstance(connection, sqlite3.Connection):
            connection.execute("begin immediate")
        yield lambda parcel: service().outbox.add(connection, parcel)
        connection.commit()


def write(key, name, connection=None):
    insert = "insert into handled (key, name) values (%s, %s)"
    if DJANGO:
        from django.db import connection

        with connection.cursor() as cursor:
            cursor.execute(insert, (key, name))
    else:
        connection.execute(insert.replace("%s", "?") if DATABASE.startswith("sqlite") else insert, (key, name))
    if "DEPOT_TROUBLE" in os.environ and name.startswith("parked"):
        raise RuntimeError("not now")
    if "DEPOT_TROUBLE" in os.environ and name.startswith("dead"):
        raise Permanent("never")


def declare(service):
    @service.consumer("shelves", owner="team-depot", retry=PATIENT, inbox_keep=FOR_EVER).handle(Parcel)
    def shelve(parcel, ctx):
        write(parcel.key, parcel.name, None if DJANGO else ctx.connection)


def service():
    if DJANGO:
        from bothends.django.app import service

        return service
    return depot


if not DJANGO:
    depot = Service(NAME, database=DATABASE, outbox_keep=FOR_EVER)
    declare(depot)
