"""A Django project in which a release leaves unfinished sagas, a timer, Django tasks with results, and Celery calls."""

from tests.celery.project import CeleryProject
from tests.django.task_projects import BACKEND, INTERFACE
from tests.releases.listed import RELEASES
from tests.releases.stored.sites import EMBEDDED, SQLITE
from tests.waiting import HANG_S

WITH_AGENCY = RELEASES[4:]
"""The releases since 0.4.0, which added Celery."""
_SETTINGS = f"""
BOTHENDS["BROKER"] = {EMBEDDED!r}
TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"results": True}}}}}}
CELERY_TASK_DEFAULT_QUEUE = "agency"
"""
_EVENTS = """
from dataclasses import dataclass
from bothends import command, event

@event("trip.booked", key="trip", topic="trips")
@dataclass
class Booked:
    trip: str

@event("trip.paid", key="trip", topic="trips")
@dataclass
class Paid(Booked): ...

@event("trip.cancelled", key="trip", topic="trips")
@dataclass
class Cancelled(Booked): ...

@command("seat.reserve", key="trip", receiver="shop")
@dataclass
class Reserve(Booked): ...

@command("seat.release", key="trip", receiver="shop")
@dataclass
class Release(Booked): ...

@event("seat.reserved")
@dataclass
class Reserved:
    seat: str
"""
_HANDLERS = """
from dataclasses import dataclass
from datetime import timedelta
from bothends import AbortRequested, StepFailed, TimedOut
from bothends.django import service
from shop.events import *
from shop.models import Effect

seats = service.consumer("seats")

@seats.handle(Reserve)
def reserve(asked, ctx):
    Effect.objects.create(name=f"reserved {asked.trip}")
    ctx.reply(Reserved("12A"))

@seats.handle(Release)
def release(asked, ctx):
    Effect.objects.create(name=f"released {asked.trip}")

@event("ticket.issued", topic="tickets")
@dataclass
class Issued:
    text: str

@service.consumer("tickets").handle(Issued)
def deliver(issued, ctx):
    Effect.objects.create(name=issued.text)

@dataclass
class Trip:
    seat: str = ""

trips = service.saga("trips", state=Trip, key="trip")
trips.step(Reserve, done=Reserved)

@trips.starts(Booked)
def start(booked, saga):
    saga.send(Reserve(saga.key), undo=Release(saga.key), within=timedelta(days=1))

@trips.on(Reserved)
def note_seat(reserved, saga):
    saga.state.seat = reserved.seat
    saga.emit(Issued(f"option on {reserved.seat} for {saga.key}"))

@trips.on(Paid)
def issue(paid, saga):
    saga.emit(Issued(f"ticket {saga.state.seat} for {saga.key}"))
    saga.finish()

@trips.on(Cancelled, StepFailed, TimedOut, AbortRequested)
def give_up(cause, saga):
    saga.abort()
"""
_TASKS = """
from datetime import timedelta

@shared_task
def charge(name):
    if not Path("mended").exists():
        raise ValueError("the card is unknown")
    effect(name)

@task
def invoice(name):
    effect(name)
    return name.upper()
"""
_FIRST = """
with transaction.atomic():
    outbox.add(Booked("rome")), outbox.add(Booked("oslo"))
    note.delay("call that has ended"), charge.delay("call that has failed")
    invoice.enqueue("task that has ended")
"""
_LAST = """
with transaction.atomic():
    service.timers.set(connection, Cancelled("oslo"), name="unpaid", after=timedelta(seconds=1))
    note.delay("call in the outbox")
    invoice.enqueue("task in the outbox")
"""
LEFT = [
    "call that has ended",
    "option on 12A for oslo",
    "option on 12A for rome",
    "reserved oslo",
    "reserved rome",
    "task that has ended",
]
"""The effects that the release has had."""
CALLS = ["ended", "dead", "waiting"]
"""The states in ``celery_calls``, if the release has that table."""


class Agency(CeleryProject):
    """Nothing is purged and no record expires, so the age of recorded data does not matter."""

    def __init__(self, release, folder, url, redis_url):
        super().__init__(folder, url, redis_url)
        self.release, self.database = release, url or SQLITE
        (folder / "shop.db").symlink_to("db.sqlite3")
        self.settings(_SETTINGS)
        self.write("shop/events.py", _EVENTS)
        self.write("shop/handlers.py", _HANDLERS)
        self.tasks(INTERFACE + _TASKS)

    def environment(self, **variables):
        return super().environment(
            BOTHENDS_RELAY_SOURCE="poll", BOTHENDS_PARTITIONS="1", BOTHENDS_PURGE_INTERVAL_S="0", **variables
        )

    def leave(self):
        """Lets the release's own code work, and stops it with work left in each table."""
        old = {"PYTHONPATH": self.release.environment()["PYTHONPATH"]}
        self.manage("migrate", "--run-syncdb", **old)
        self.manage("bothends", "topics", "create", **old)
        running, worker = self.relay("run", **old), self.worker(**old)
        self.script(_FIRST, **old)
        self.until(lambda: self.effects() == LEFT and self.letters() and " succeeded in " in self.log())
        countdown = "note.apply_async(['call with a countdown'], countdown=20)"
        if has_table := self.release.tables >= 14:
            self.script(countdown, **old)
            self.until(lambda: self.calls() == CALLS)
        for process in (running, worker):
            process.terminate()
            assert process.wait(HANG_S) == 0
        assert not has_table or self.calls() == CALLS, "the countdown has ended too early; record again"
        self.script(_LAST if has_table else _LAST + countdown, **old)  # a relay of 0.4.0 would pass it on to the broker
