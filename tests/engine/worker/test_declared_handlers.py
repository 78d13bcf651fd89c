"""Handlers that could never do what they look like are refused where they are declared."""

from collections.abc import Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest

from bothends import AsyncBatchContext, BatchContext, Context, Limit, Service, event, upcast
from bothends.errors import ConfigError
from bothends.testing import Harness


@event("thing.declared", key="id", topic="things")
@dataclass(frozen=True)
class Thing:
    id: str


def with_yield(thing: Thing, ctx: Context[Any]) -> Iterator[int]:
    yield 1


def swapped(ctx: Context[Any], thing: Thing) -> None: ...


def swapped_in_text(ctx: Context[Any], thing: Thing) -> None: ...


def nothing() -> None: ...


def of_many(things: list[Thing], ctx: BatchContext[Any]) -> None: ...


def of_many_in_text(things: list[Thing], ctx: AsyncBatchContext[Any]) -> None: ...


def of_one(thing: Thing, ctx: Context[Any]) -> None: ...


@pytest.mark.parametrize(
    ("handler", "says"),
    [
        (with_yield, "contains a yield"),
        (swapped, "the event must be the first parameter"),
        (swapped_in_text, "the event must be the first parameter"),
        (nothing, "takes (event) or (event, ctx)"),
    ],
)
def test_a_handler_that_could_never_work_is_refused_where_it_is_declared(handler: Callable[..., Any], says: str) -> None:
    consumer = Service("things").consumer("stock")
    with pytest.raises(ConfigError) as caught:
        consumer.handle(Thing)(handler)
    assert says in str(caught.value)
    assert consumer.handlers == {}


def test_a_decorator_without_its_event_is_refused() -> None:
    consumer = Service("things").consumer("stock")
    with pytest.raises(ConfigError, match=r"@stock.handle\(TheEvent\)"):
        consumer.handle(nothing)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("handler", "batch", "says"),
    [
        (of_one, True, "with batch=True ctx must be annotated as BatchContext, not Context"),
        (of_many, False, "with batch=False ctx must be annotated as Context, not BatchContext"),
        (of_many_in_text, False, "ctx must be annotated as AsyncContext, not AsyncBatchContext"),
        (nothing, True, "takes (events) or (events, ctx)"),
    ],
)
def test_a_context_of_the_other_kind_is_refused(handler: Callable[..., Any], batch: bool, says: str) -> None:
    consumer = Service("things").consumer("stock")
    with pytest.raises(ConfigError) as caught:
        consumer.handle(Thing, batch=batch)(handler)  # type: ignore[call-overload]
    assert says in str(caught.value)
    assert consumer.handlers == {}


def test_effects_and_batches_exclude_each_other() -> None:
    with pytest.raises(ConfigError, match="external calls are recorded per message"):
        Service("things").consumer("stock").handle(Thing, effects=True, batch=True)  # type: ignore[call-overload]


def test_a_batch_handler_is_registered_as_one() -> None:
    consumer = Service("things").consumer("stock")
    assert consumer.handle(Thing, batch=True)(of_many) is of_many
    assert consumer.has_batch_handlers
    assert consumer.handlers["thing.declared"].batch


@event("thing.declared", key="id", topic="things", version=2)
@dataclass(frozen=True)
class LaterThing:
    id: str


@dataclass
class State:
    count: int = 0


async def awaited(thing: Thing) -> None: ...


def around(thing: Thing, ctx: Any, call_next: Any) -> Iterator[None]:
    yield


def opened(lifespan: Any) -> None:
    Harness(Service("things", lifespan=lifespan)).__enter__().__exit__(None, None, None)


def shop(**options: Any) -> Any:
    return Service("things", **options)


HOURLY = timedelta(hours=1)
SLIPS: dict[str, Callable[[], object]] = {
    r"a handler takes \(event\)": lambda: shop().consumer("c").handle(Thing)(lambda thing, ctx, more: None),
    r"a job takes \(\), \(run\) or": lambda: shop().job("j", every=HOURLY)(lambda a, b, c: None),
    r"a job takes": lambda: shop().job("j", every=HOURLY)(lambda *args: None),
    r"the run must be the first parameter": lambda: shop().job("j", every=HOURLY)(swapped),
    r"effects=True needs the parameters \(run, ctx\)": lambda: shop().job("j", every=HOURLY, effects=True)(nothing),
    r"middleware .* \(event, ctx, call_next\)": lambda: shop(middleware=[lambda event, call_next: None]),
    r"middleware .* contains a yield": lambda: shop(middleware=[around]),
    r"middleware 'shop.timing' is not a function": lambda: shop(middleware=["shop.timing"]),
    r"middleware= takes a list": lambda: shop(middleware=around),
    r"lifespan .* takes no parameters": lambda: opened(asynccontextmanager(lambda app: None)),  # type: ignore[arg-type,return-value]
    r"lifespan .* @contextmanager": lambda: opened(lambda: (yield)),
    r"lifespan .* is not a function": lambda: shop(lifespan=object()),
    r"session_factory .* is not a function": lambda: shop(session_factory=object()),
    r"@upcast .* is `async def`": lambda: upcast(Thing, LaterThing)(awaited),
    r"@upcast .* \(event\)": lambda: upcast(Thing, LaterThing)(of_one),  # type: ignore[type-var]
    r"limit api: by=.* \(event\)": lambda: shop().consumer("c", limit=Limit("api", running=1, by=of_one)).handle(Thing)(of_one),
    r"awaited belongs to a saga": lambda: shop().saga("s", state=State, key=awaited),
    r"of_one cannot be called": lambda: shop().saga("s", state=State, key="id").sample_answers(Thing, of_one),
    r"retry=3 .*Retry\(attempts=": lambda: shop().consumer("c", retry=3),
    r"retry=4 .*Retry\(attempts=": lambda: shop().job("j", every=HOURLY, retry=4),
    r"publish=3 .*Retry\(attempts=": lambda: shop(publish=3),
}


@pytest.mark.parametrize("says", SLIPS)
def test_a_mistake_in_a_declaration_is_refused_in_the_words_of_its_kind(says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        SLIPS[says]()


def test_a_single_name_is_not_taken_for_a_list_of_letters() -> None:
    service = shop(include="handlers")
    assert (service.include, service.consumer("c", aliases="old").aliases) == (("handlers",), ("old",))
    assert service.saga("s", state=State, key="id", aliases="older", replies="things.older.replies")
    assert service.consumers["s"].aliases == ("older",)


def test_a_job_needs_no_parameter_and_a_lifespan_may_be_synchronous() -> None:
    seen: list[str] = []

    @contextmanager
    def lifespan() -> Iterator[str]:
        yield "resource"
        seen.append("closed")

    service = Service("things", lifespan=lifespan)
    service.job("plain", every=HOURLY)(lambda: seen.append("ran"))
    service.job("full", every=HOURLY)(lambda run, ctx: seen.append(ctx.resources))
    with Harness(service) as harness:
        harness.advance(HOURLY).settle()
    assert sorted(seen) == ["closed", "ran", "resource"]
