"""A saga that books the parts of a trip side by side. Tests replace its handlers by name."""

from dataclasses import dataclass
from datetime import timedelta

from bothends import AbortRequested, Retry, Service, StepFailed, TimedOut, command, event

HOUR = timedelta(hours=1)


@event("trip.wanted", key="trip", topic="trips")
@dataclass
class Wanted:
    trip: str
    parts: str = "ab"
    email: str = "ann@example.org"


@event("trip.cancelled", topic="cancellations")
@dataclass
class Cancelled:
    trip: str


@event("trip.ended", key="trip", topic="trips")
@dataclass
class Ended:
    trip: str
    why: str


@command("part.book", receiver="agency")
@dataclass
class Book:
    part: str


@command("part.free", key="part", receiver="agency")
@dataclass
class Free:
    part: str


@event("part.booked")
@dataclass
class Booked: ...


@event("part.full")
@dataclass
class Full: ...


@dataclass
class Trip:
    email: str = ""


def start(e, s):
    s.state.email = e.email
    for part in e.parts:
        s.send(Book(part), undo=Free(part), within=HOUR)


def join(e, s):
    if not s.pending:
        s.finish(Ended(s.key, "booked"))


def abort(e, s):
    s.abort(Ended(s.key, type(e).__name__))


def declare(*, start=start, booked=join, failed=abort, cancelled=abort, state=Trip, samples=None, again=None, **options):
    service = Service("travel", redact=["email"])
    retry = Retry(attempts=3, first_s=60, cap_s=60)
    saga = service.saga("trips", state=state, key="trip", owner="team", retry=retry, inbox_keep=720 * HOUR, **options)
    saga.step(Book, done=Booked, refused=Full)
    saga.starts(Wanted)(start)
    if again is not None:
        saga.on(Wanted)(again)
    saga.on(Booked)(booked)
    saga.on(Full, StepFailed, TimedOut)(failed)
    saga.on(Cancelled)(cancelled)
    saga.on(AbortRequested)(abort)
    saga.sample(*samples or (Wanted("t"), Cancelled("t")))
    return service, saga


travel, trips = declare()
