"""Bytes in a stored reply or result come back as they were, whatever kind of class reads them."""

import json
import sqlite3
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pydantic
import pytest

from bothends import Message, Service, Transient, command, downcast, event
from bothends.base.codecs.casts import event_of
from bothends.base.codecs.outbox_rows import outbox_row
from bothends.base.events import describe
from bothends.errors import ConfigError, InvalidEvent
from bothends.testing import Harness, context
from bothends.testing.relay_driver import records_of
from tests.base.events.test_wire_values import declared

TOKEN = b"abcd1234"
Model, Plain = declared("model", token=bytes), declared("dataclass", token=bytes)
both_ways = pytest.mark.parametrize(("writer", "reader"), [(Model, Plain), (Plain, Model)], ids=["model", "dataclass"])


@command("token.make", receiver="shop")
@dataclass
class Make: ...


@event("token.wanted", topic="tokens")
@dataclass
class Wanted: ...


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def database(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue("pg_database") if request.param == "postgresql" else None


@pytest.mark.slow
def test_a_reply_and_its_stored_copy(database: Any) -> None:
    shop = Service("shop", replies="shop.replies")
    shop.consumer("tokens").handle(Make)(lambda make, ctx: ctx.reply(Model(token=TOKEN)))
    with Harness(shop, database=database, deliver_twice=True) as h:
        assert [shop.ask(Make(), reply=kind, timeout_s=3600, id="1").token for kind in (Plain, Model)] == [TOKEN] * 2
        replies = [(one.value, dict(one.headers)["bothends-bytes"]) for one in records_of(h.broker, "shop.replies")]
    assert replies == [(b'{"token":"abcd1234"}', b'{"/token":"text"}')] * 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("writer", "reader", "token", "is_async"),
    [(Model, Plain, TOKEN, False), (Plain, Model, TOKEN, True), (Model, Plain | None, b"\xff\xfb", False)],
    ids=["model", "dataclass", "binary in a model"],
)
def test_the_result_of_a_call(database: Any, writer: Any, reader: Any, token: bytes, is_async: bool) -> None:
    read: list[bytes] = []

    def call(ctx: Any) -> Any:
        return ctx.once("token", lambda key: writer(token=token), result=reader if read else writer)

    def note(result: Any) -> None:
        read.append(result.token)
        if len(read) == 1:
            raise Transient("the next release goes on")

    async def coroutine(wanted: Wanted, ctx: Any) -> None:
        note(await call(ctx))

    shop = Service("shop")
    shop.consumer("tokens").handle(Wanted, effects=True)(coroutine if is_async else lambda wanted, ctx: note(call(ctx)))
    with Harness(shop, database=database) as h:
        with h.session() as session, session.begin():
            shop.outbox.add(session, Wanted())
        h.settle().advance(timedelta(hours=1))
    assert read == [token] * 2


def test_a_unit_test_accepts_binary_bytes_from_a_call() -> None:
    assert context(effects={"token": Model(token=b"\xff")}).once("token", lambda key: None, result=Model).token == b"\xff"


class Tree(pydantic.BaseModel):
    token: str | bytes
    kids: list[Tree] = []
    raw: dict[str, Any] = {}


class Login(pydantic.BaseModel):
    token: bytes
    password: pydantic.SecretStr | None = None
    note: str = pydantic.Field("", exclude=True)


@dataclass
class Holder:
    tree: Tree


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Tree, Tree(token=b"\xff", kids=[Tree(token="text"), Tree(token=TOKEN)], raw={"a": b"\xff"})),
        (dict, {"a": [b"\xff"]}),
        (Tree | None, Tree(token="text")),
        (list[Tree], [Tree(token=b"\xff")]),
        (Holder, Holder(Tree(token=b"\xff"))),
    ],
    ids=["model", "dict", "optional", "list", "dataclass"],
)
def test_a_result_comes_back_as_it_was(kind: Any, value: Any) -> None:
    assert context(effects={}).once("token", lambda key: value, result=kind) == value


@pytest.mark.parametrize(
    ("value", "said"),
    [
        ({"token": b"\xff"}, "expected Login, got dict"),
        (Login(token=b"\xff", password=pydantic.SecretStr("x")), "Login.password"),
        (Login(token=b"\xff", note="lost"), "Login.note"),
    ],
    ids=["dict", "secret", "excluded"],
)
def test_a_result_that_would_change_is_refused_with_the_cause(value: Any, said: str) -> None:
    with pytest.raises(InvalidEvent, match=said):
        context(effects={}).once("token", lambda key: value, result=Login)


def test_a_unit_test_refuses_an_unfit_type_before_the_call() -> None:
    with pytest.raises(ConfigError):
        context(effects={}).once("token", lambda key: pytest.fail("called"), result=sqlite3.Connection)


@both_ways
def test_a_result_in_the_inbox_is_still_json(writer: Any, reader: Any) -> None:
    shop = Service("shop")
    with Harness(shop) as h:
        connection: sqlite3.Connection = h.connection()
        connection.execute("begin")
        shop.inbox.add(connection, "hooks", id="1", result=writer(token=TOKEN))
        assert shop.inbox.result(connection, "hooks", id="1", type=reader).token == TOKEN
        [(stored,)] = connection.execute("select result from bothends_inbox")
        connection.rollback()
    assert list(json.loads(stored)) == ["token"]


def test_a_newer_version_in_a_header() -> None:
    @event("e", version=2)
    class Written(pydantic.BaseModel):
        token: bytes

    @event("e", version=2)
    @dataclass
    class Read:
        token: bytes

    Oldest = declared("dataclass", token=bytes)

    @downcast(Written, Oldest)
    def older(new: Written) -> Oldest:
        return Oldest(new.token)

    row = outbox_row(Written(token=TOKEN), source="s", default_topic="t")
    message = Message("1", "s", "e", body=row.body, headers=row.headers, version=1)
    assert event_of(message, describe(Read)) == Read(TOKEN)
