import json
from contextlib import ExitStack, closing

import pytest

from bothends import Service
from bothends.base.codecs.json import encode
from bothends.base.events import describe
from bothends.base.ids import uuid7
from bothends.brokers.contract import Outgoing
from bothends.stores import open_store
from bothends.stores.sagas.instance_rows import COLUMNS, row_of
from bothends.testing import Harness
from bothends.testing.relay_driver import records_of
from tests.features.sagas.trips import Ended, Free, declare
from tests.waiting import HANG_S


class World:
    """A harness in which the test answers the saga's commands, in any order."""

    def __init__(self, url, stack):
        self.url = url
        self._stack = stack
        self._commands = {}

    def deploy(self, *others: Service, **handlers):
        self._stack.close()
        self.service, self.saga = declare(**handlers)
        self.h = self._stack.enter_context(Harness(self.service, *others, database=self.url, deliver_twice=True))
        return self

    def add(self, *events):
        db = self.h.connection()
        db.execute("begin")
        self.service.outbox.add_many(db, events)
        db.execute("commit")
        self.settle()

    def settle(self):
        self.h.settle()
        for topic in self.h.broker.topic_ids(["part.book", "part.free"]):
            for record in records_of(self.h.broker, topic):
                self._commands[topic, json.loads(record.value)["part"]] = dict(record.headers)

    def answer(self, command, answer):
        asked = self._commands[describe(type(command)).type, command.part]
        envelope = {"id": uuid7(), "source": "agency", "type": describe(type(answer)).type}
        headers = [(f"ce_{name}", value.encode()) for name, value in envelope.items()] + [("ce_requestid", asked["ce_id"])]
        publisher = self.h.broker.publisher("agency")
        publisher.send(1, [Outgoing(asked["ce_replyto"].decode(), None, encode(answer), headers)])
        publisher.close(HANG_S)
        self.settle()

    def rows(self):
        store = open_store(self.url)
        with closing(store.connect()) as connection:
            rows = connection.execute(store.admin.sql(f"select {COLUMNS} from {{s}}.sagas")).rows
        return list(map(row_of, rows))

    def steps(self, key="t"):
        [row] = [one for one in self.rows() if one.key == key]
        return row.record.instance.steps

    @property
    def freed(self):
        return "".join(one.part for one in self.h.published(Free))

    @property
    def ended(self):
        return [one.why for one in self.h.published(Ended)]


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def world(request, tmp_path):
    url = f"sqlite:///{tmp_path}/travel.db" if request.param == "sqlite" else request.getfixturevalue("pg_database")
    with ExitStack() as stack:
        yield World(url, stack)
