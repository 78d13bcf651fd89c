"""The saga of a history: ``stock`` books a room and then a car at ``shop``. Only a saga's step deploys it."""

from dataclasses import dataclass, field
from datetime import timedelta

from bothends import AbortRequested, Retry, StepFailed, TimedOut, command, event
from bothends.base.codecs import manifests
from tests.histories.clock import HOUR_S

STARTS, ENDS, COMMANDS, REPLIES = "trips", "trip-ends", "bookings", "stock.trips.replies"
TOPICS = [STARTS, manifests.topic_for(STARTS), ENDS, COMMANDS, REPLIES]
SAGA, RENAMED_SAGA, RECEIVER = CONSUMERS = ("stock.trips", "stock.new-trips", "shop.bookings")
PARTS = ("room", "car")
BOOKINGS = "bookings (label text, verb text)"
"""The table of ``shop`` in which each command and each undo writes a row."""


@event("trip.wanted", key="key", topic=STARTS)
@dataclass
class Wanted:
    key: str
    car_within_s: int


@event("trip.ended", key="key", topic=ENDS)
@dataclass
class Ended:
    key: str
    outcome: str


@command("book", key="label", receiver="shop", topic=COMMANDS)
@dataclass
class Book:
    label: str


@command("unbook", key="label", receiver="shop", topic=COMMANDS)
@dataclass
class Unbook:
    label: str


@event("booked")
@dataclass
class Booked:
    label: str


@dataclass
class State:
    car_within_s: int = 0


@dataclass
class Trip:
    """What the ledger knows of one instance."""

    key: str
    outcomes: set
    """Those for which the history has given a cause."""
    ends: dict = field(default_factory=dict)
    """By id, the outcome of each ``Ended`` that has reached the broker, the latest last."""
    start: object = None
    """The ledger's ``Event`` for its start, once that has reached the broker."""
    sent: set = field(default_factory=set)
    """The labels of its commands that have reached the broker."""
    has_met_a_loss: bool = False
    """Whether one of its messages may be gone."""
    restores: list = field(default_factory=list)
    """The parts that were restored since its start."""

    @property
    def outcome(self):
        return next(reversed(self.ends.values()), None)


def label_of(key, part):
    return f"{key}-{part}"


def declare(module, name, failures, inbox_keep):
    vars(module).update({kind.__name__: kind for kind in (Wanted, Ended, Book, Unbook, Booked)})
    aliases = ["trips"] if name == RENAMED_SAGA else []
    saga = module.stock.saga(
        name.removeprefix("stock."), state=State, key="key", aliases=aliases, replies=REPLIES, inbox_keep=inbox_keep
    )
    saga.step(Book, done=Booked)

    def send(s, part, within=None):
        s.send(Book(label_of(s.key, part)), undo=Unbook(label_of(s.key, part)), within=within)

    @saga.starts(Wanted)
    def wanted(e, s):
        s.state.car_within_s = e.car_within_s
        send(s, "room")

    @saga.on(Booked)
    def booked(e, s):
        if e.label == label_of(s.key, "room"):
            send(s, "car", timedelta(seconds=s.state.car_within_s) or None)
        else:
            s.finish(Ended(s.key, "finished"))

    @saga.on(StepFailed, TimedOut, AbortRequested)
    def failed(e, s):
        s.abort(Ended(s.key, type(e).__name__))

    receiver = module.shop.consumer("bookings", inbox_keep=inbox_keep, retry=Retry(first_s=HOUR_S, cap_s=HOUR_S), concurrency=1)

    @receiver.handle(Book)
    def book(asked, ctx):
        if asked.label in failures:
            raise failures[asked.label]("its cause is not mended yet")
        ctx.connection.execute(f"insert into bookings values ('{asked.label}', 'book')")
        ctx.reply(Booked(asked.label))

    @receiver.handle(Unbook)
    def unbook(asked, ctx):
        ctx.connection.execute(f"insert into bookings values ('{asked.label}', 'unbook')")
