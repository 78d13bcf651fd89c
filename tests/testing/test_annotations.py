"""Programs with deferred annotations, which may name what only a type checker imports, and with ``type`` aliases."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, get_type_hints

import msgspec
import pydantic
import pytest
from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient

import bothends
from bothends import (
    AsyncTransaction,
    BatchContext,
    ConfigError,
    Context,
    Permanent,
    SagaContext,
    Service,
    SyncTransaction,
    command,
    event,
)
from bothends.explorer import explore, explore_saga, recorded
from bothends.explorer.pytest_plugin import Survives
from bothends.testing import Harness

if TYPE_CHECKING:
    from decimal import Decimal as Unimported

    from bothends import AsyncBatchContext

type Cents = int
type Ctx = Context[Unimported]
type Generic[R] = Context[R]
type Batch = BatchContext[Any]
type Chained = Batch
type HiddenBatch = AsyncBatchContext[Any]
type Endless = Endless
type Unreadable = list[Unimported]


@event("annotations.placed", key="order", topic="annotations")
@dataclass
class Placed:
    order: str
    lines: list[Line] = field(default_factory=list)


@dataclass
class Line:
    cents: Cents


def deliver(service: Service, *events: object) -> list[str]:
    """Handles the events, and returns the errors of the dead letters."""
    with Harness(service) as h:
        with h.session(service) as session:
            for one in events:
                service.outbox.add(session, one)
            session.commit()
        return [dead.error for dead in h.settle().dead]


def test_handlers_and_their_companions_may_name_unimported_types() -> None:
    seen: list[object] = []

    def around(event: Unimported, ctx: Unimported, call_next: Any) -> Unimported:
        return call_next(event, ctx)

    def charge(key: Unimported, cents: int) -> Unimported:
        return cents

    service = Service("orders", middleware=[around])
    consumer = service.consumer("mail")

    @consumer.handle(Placed, effects=True)
    def send(placed: Placed, ctx: Context[Unimported]) -> Unimported | None:
        if not placed.lines:
            raise Permanent("no", reason="refused")
        seen.append(ctx.once("charge", partial(charge, cents=placed.lines[0].cents), result=int))

    @consumer.on_dead(Placed)
    def tell(placed: Placed, ctx: Ctx, failure: Unimported) -> None:
        seen.append(failure.reason)

    @service.job("sweep", every=timedelta(days=1))
    def sweep() -> Unimported: ...

    errors = deliver(service, Placed("1", [Line(5)]), Placed("1"))
    assert seen == [5, "refused"], errors


@pytest.mark.slow
def test_unimported_types_hide_no_wrong_signature() -> None:
    def one(event: Unimported) -> None: ...
    def two(key: str, other: Unimported) -> None: ...

    with pytest.raises(ConfigError, match=r"must take \(event, ctx, call_next\)"):
        Service("orders", middleware=[one])
    service = Service("orders", lifespan=one)
    service.consumer("mail").handle(Placed)(lambda event: None)
    with pytest.raises(ConfigError, match="a lifespan takes no parameters"):
        deliver(service, Placed("1"))
    service = Service("orders")

    @service.consumer("mail").handle(Placed, effects=True)
    def send(placed: Placed, ctx: Ctx) -> None:
        ctx.once("charge", two, result=int)

    [error] = deliver(service, Placed("1"))
    assert "must take one argument" in error


def test_an_annotation_that_cannot_be_read_as_text_is_evaluated() -> None:
    bounds = {"min_length": 1}

    def around(event: Annotated[Unimported, pydantic.Field(**bounds)], ctx: Any) -> None: ...

    with pytest.raises(ConfigError, match=r"must take \(event, ctx, call_next\)"):
        Service("orders", middleware=[around])


def unimported_resources(event: Placed, ctx: BatchContext[Unimported]) -> None: ...
def unimported_context(event: Placed, ctx: AsyncBatchContext[Any]) -> None: ...
def dotted(event: Unimported, ctx: bothends.BatchContext[Unimported]) -> None: ...
def alias(event: Placed, ctx: Batch) -> None: ...
def chained_alias(event: Placed, ctx: Chained) -> None: ...
def alias_of_unimported(event: Placed, ctx: HiddenBatch) -> None: ...
def quoted_alias(event: Placed, ctx: "Batch") -> None: ...  # noqa: UP037


@pytest.mark.parametrize(
    "handler", [unimported_resources, unimported_context, dotted, alias, chained_alias, alias_of_unimported, quoted_alias]
)
def test_a_batch_context_is_refused_without_batch(handler: Any) -> None:
    with pytest.raises(ConfigError, match=r"with batch=False ctx must be annotated as (Async)?Context, not"):
        Service("orders").consumer("mail").handle(Placed)(handler)


def test_other_mistakes_are_seen_through_an_alias() -> None:
    def single(events: list[Placed], ctx: Generic[Unimported]) -> None: ...
    def swapped(ctx: Ctx, event: Placed) -> None: ...
    def endless(event: Placed, ctx: Endless) -> None: ...

    consumer = Service("orders").consumer("mail")
    with pytest.raises(ConfigError, match="ctx must be annotated as BatchContext, not Context"):
        consumer.handle(Placed, batch=True)(single)
    with pytest.raises(ConfigError, match="the event must be the first parameter"):
        consumer.handle(Placed)(swapped)
    consumer.handle(Placed)(endless)


@pytest.mark.slow
def test_a_stand_in_may_name_unimported_types() -> None:
    class Mailer:
        def send(self, order: Unimported) -> None: ...

    mailer = recorded(Mailer())
    service = Service("orders")
    service.consumer("mail").handle(Placed)(lambda placed: mailer.send(placed.order))
    report = explore(service, [Placed("1")])
    assert "send" in str(report)
    assert "NameError" not in str(report)


# Events and saga states


@event("annotations.struct", topic="annotations")
class AsStruct(msgspec.Struct):
    item: LaterStruct | None = None


@event("annotations.model", topic="annotations")
class AsModel(pydantic.BaseModel):
    item: LaterModel | None = None


class LaterStruct(msgspec.Struct):
    cents: Cents


class LaterModel(pydantic.BaseModel):
    cents: Cents


@event("annotations.box", topic="annotations")
@dataclass
class Box[T]:
    item: T


@event("annotations.boxed", topic="annotations")
@dataclass
class Boxed:
    box: Box[Line]


type PlacedAlias = Placed


@pytest.mark.slow
@pytest.mark.parametrize(
    "sent",
    [AsStruct(LaterStruct(1)), AsModel(item=LaterModel(cents=1)), Box[int](1), Boxed(Box(Line(1)))],
    ids=lambda sent: type(sent).__name__,
)
def test_events_with_forward_references_aliases_and_type_parameters(sent: object) -> None:
    seen: list[object] = []
    service = Service("orders")
    service.consumer("mail").handle(type(sent))(lambda event: seen.append(event))
    assert (deliver(service, sent), seen) == ([], [sent])


@pytest.mark.parametrize("given", [Box[int], PlacedAlias], ids=["generic", "alias"])
def test_an_alias_of_an_event_class_is_refused(given: Any) -> None:
    with pytest.raises(ConfigError, match="takes the event's class"):
        Service("orders").consumer("mail").handle(given)(lambda event: None)


@event("annotations.broken", topic="annotations")
@dataclass
class BrokenDataclass:
    price: Unimported | None = None


@event("annotations.broken", topic="annotations")
class BrokenStruct(msgspec.Struct):
    price: Unimported | None = None


@event("annotations.broken", topic="annotations")
class BrokenModel(pydantic.BaseModel):
    price: Unimported | None = None


@event("annotations.broken", topic="annotations")
@dataclass
class BrokenAlias:
    price: Unreadable | None = None


@pytest.mark.slow
@pytest.mark.parametrize("cls", [BrokenDataclass, BrokenStruct, BrokenModel, BrokenAlias])
def test_a_field_of_an_unimported_type_is_a_config_error(cls: Any) -> None:
    advice = "names Unimported, which is not defined at run time; import it outside"
    service = Service("orders")
    with pytest.raises(ConfigError, match=advice):
        service.saga("checkout", state=cls, key="order")
    service = Service("orders")
    with pytest.raises(ConfigError, match=advice):
        deliver(service, cls.model_construct() if cls is BrokenModel else cls())


@command("annotations.charge", key="order")
@dataclass
class Charge:
    order: str


@event("annotations.charged", key="order")
@dataclass
class Charged:
    order: str


def test_a_saga_may_name_unimported_types() -> None:
    @dataclass
    class State:
        lines: list[Line] = field(default_factory=list)

    def key(event: Unimported) -> str:
        return event.order

    service = Service("orders")
    saga = service.saga("checkout", state=State, key=key)
    saga.step(Charge, done=Charged)

    @saga.starts(Placed)
    def placed(e: Placed, s: SagaContext[Unimported]) -> None:
        s.state.lines = e.lines
        s.send(Charge(s.key), undo=None, within=timedelta(hours=1))

    @saga.on(Charged)
    def charged(e: Unimported, s: Unimported) -> None:
        s.complete()

    saga.sample(Placed("1", [Line(1)]))
    assert "NameError" not in str(explore_saga(saga))


# inbox.once


@pytest.fixture
def once() -> Iterator[Any]:
    service = Service("orders")
    with Harness(service) as h:

        @contextmanager
        def begin() -> Iterator[Any]:
            with h.session(service) as session, session.begin():
                yield session

        yield service.inbox.once("invoices", begin=begin, id=lambda id, *_: id)


type Receipt = LaterModel


def test_inbox_once_evaluates_only_the_return_type_and_only_at_a_call(once: Any) -> None:
    @once
    def later(tx: Unimported, id: Unimported) -> list[Later]:
        return [Later(id)]

    @once
    def aliased(tx: SyncTransaction, id: str) -> Receipt:
        return LaterModel(cents=1)

    @dataclass
    class Later:
        id: str

    assert [later("1"), later("1")] == [[Later("1")]] * 2
    assert [aliased("2"), aliased("2")] == [LaterModel(cents=1)] * 2


def test_inbox_once_refuses_an_unimported_return_type_before_the_function_runs(once: Any) -> None:
    def bare(tx: Any, id: str) -> Unimported:
        pytest.fail("it ran")

    def nested(tx: Any, id: str) -> list[Unimported] | None:
        pytest.fail("it ran")

    def quoted(tx: Any, id: str) -> "Unimported":  # noqa: UP037
        pytest.fail("it ran")

    def aliased(tx: Any, id: str) -> Unreadable:
        pytest.fail("it ran")

    for function in (bare, nested, quoted, aliased):
        with pytest.raises(ConfigError, match=f"{function.__name__} names Unimported, which is not defined at run time"):
            once(function)("1")


def test_fastapi_reads_the_public_aliases_and_a_function_of_inbox_once(once: Any) -> None:
    def connection() -> Iterator[SyncTransaction]:
        with closing(sqlite3.connect(":memory:", check_same_thread=False)) as opened:
            yield opened

    def other(tx: Annotated[SyncTransaction, Depends(connection)]) -> AsyncTransaction:
        return tx

    app = FastAPI()

    @app.post("/{id}")
    @once
    def pay(tx: Unimported, id: str, line: Line, a: Annotated[AsyncTransaction, Depends(other)]) -> Cents:
        return line.cents

    @app.get("/")
    def read(tx: SyncTransaction = Depends(connection)) -> str:
        return type(tx).__name__

    with TestClient(app) as client:
        assert [client.post("/1", json={"cents": cents}).json() for cents in (5, 6)] == [5, 5]
        assert client.get("/").json() == "Connection"
        assert "/{id}" in client.get("/openapi.json").json()["paths"]


def test_the_public_aliases_can_be_evaluated_and_combined() -> None:
    def function(a: SyncTransaction | None, b: AsyncTransaction | SyncTransaction, c: Survives) -> None: ...

    assert list(get_type_hints(function)) == ["a", "b", "c", "return"]
