"""Mistakes that the oracle must notice. ``python -m tests.histories.mistakes`` prints the kind of fault that each one gives."""

import json
import logging
import math
import time
from datetime import UTC, datetime

from bothends import Limit, SagaContext
from bothends.admin import symptoms
from bothends.base.timers import RelativeOrAbsoluteTime
from bothends.cli import dead
from bothends.service import Consumer
from bothends.service.sagas import machine
from bothends.stores.common.wait_queues import WaitQueueSteps
from bothends.stores.limits.counter_rows import RateLimitSteps
from bothends.stores.timers.timer_rows import TimerSteps
from tests.histories import application, commands, repairs
from tests.histories.forking import in_fork
from tests.histories.history import begun
from tests.histories.steps import STEPS


def _falsify(command, change):
    """Lets ``change`` edit each document of a command."""
    plain = commands.run

    def run(arguments):
        answer = plain(arguments)
        if arguments[0] == command:
            change(answer.document)
        return answer

    commands.run = run


def _answering(answer):
    """Returns a step function that sends no statement."""

    def steps(*_):
        yield from ()
        return answer

    return steps


def _pretend(world, words, document):
    """Lets the commands that begin with these words do nothing."""
    plain = world.change
    world.change = lambda *arguments: document if arguments[: len(words)] == words else plain(*arguments)


def none(world):
    pass


def the_inbox_forgets(world):
    world.sql("stock", "delete from bothends_inbox")


def health_is_always_green(world):
    _falsify("health", lambda health: health.update(ok=True, findings=[]))


def failing_is_not_reported(world):
    symptoms.ONE_S = symptoms.MANY_S = math.inf
    repairs.repair(world)  # The finding about the loss would explain any delay of its consumer.
    STEPS["retried_events"].take(world)
    world.settle()


def a_loss_is_not_named(world):
    _falsify("health", lambda health: health.update(findings=[]))
    _falsify("missing", lambda missing: missing.update(events=[]))


def a_loss_is_called_verified(world):
    now = datetime.fromtimestamp(time.time() + 3_600, UTC).isoformat()
    _falsify("missing", lambda missing: [entry.update(until=now) for entry in missing["verified"]])
    world.is_verified = lambda missing: False


def a_handled_event_is_called_lost(world):
    handled = {"consumer": "stock.orders", "id": next(iter(world.ledger.events))}
    _falsify("missing", lambda missing: missing["events"].append(handled))


def the_lag_counts_a_leap(world):
    world.ground.has_leaps = True
    _falsify("status", lambda status: status["consumers"][0].update(lag=2**40))


def a_resend_sends_nothing(world):
    _falsify("outbox", lambda _: world.sql("shop", "delete from bothends_outbox"))


def a_worker_breaks(world):
    logging.getLogger("bothends.worker").critical("broke")


def a_limit_forgets_its_slots(world):
    RateLimitSteps.store_slots = _answering(None)


def all_keys_share_one_limit(world):
    application.Limit = lambda name, *, by, **numbers: Limit(name, **numbers)


def a_line_stands_still(world):
    WaitQueueSteps.wake_lines = _answering([])


def an_outage_never_ends(world):
    a_line_stands_still(world)


def a_moved_timer_fires_at_once(world):
    plain = TimerSteps.set
    TimerSteps.set = lambda self, name, row, times: plain(self, name, row, times._replace(latest=RelativeOrAbsoluteTime(0)))


def an_event_is_published_last(world):
    world.stop(workers=False)
    first = len(world.ledger.events)
    world.traffic()
    id = list(world.ledger.events)[first]
    world.sql("shop", f"update bothends_outbox set seq = (select max(seq) + 1 from bothends_outbox) where id = '{id}'")
    world.start()


def a_cancelled_timer_fires(world):
    TimerSteps.cancel = _answering(True)


def a_cancelled_event_is_published(world):
    _pretend(world, ("scheduled", "cancel"), {"outcome": "cancelled"})


def a_hastened_event_waits(world):
    _pretend(world, ("scheduled", "run"), {"outcome": "due_now"})


def an_erasure_leaves_a_row(world):
    world.traffic(failure=application.FOR_GOOD)
    world.settle()
    _pretend(world, ("erase",), {"erased": True, "given_up": []})


def on_dead_is_not_called(world):
    Consumer.on_dead = lambda self, event: lambda function: function
    world.stop()
    world.declare(world.release)
    world.start()


def a_saga_forgets_its_undos(world):
    machine._send_next_undo = lambda change: None


def a_saga_ends_twice(world):
    plain = SagaContext.finish
    SagaContext.finish = lambda self, ended: plain(self, ended, ended)


def a_discard_names_no_call(world):
    dead.note_open_calls = lambda calls: None
    STEPS["charges_are_retried"].take(world)
    world.settle()


MISTAKES = {
    none: None,
    the_inbox_forgets: "doubled",
    health_is_always_green: "green",
    failing_is_not_reported: "unexplained",
    a_loss_is_not_named: "hidden",
    a_loss_is_called_verified: "falsely_verified",
    a_handled_event_is_called_lost: "falsely_lost",
    the_lag_counts_a_leap: "false_lag",
    a_resend_sends_nothing: "no_cure",
    a_worker_breaks: "crash",
    a_limit_forgets_its_slots: "over_limit",
    all_keys_share_one_limit: "starved",
    a_line_stands_still: "hidden",
    an_outage_never_ends: "stranded",
    a_moved_timer_fires_at_once: "early",
    an_event_is_published_last: "overtaken",
    a_cancelled_timer_fires: "crash",
    a_cancelled_event_is_published: "doubled",
    a_hastened_event_waits: "green",
    an_erasure_leaves_a_row: "not_erased",
    on_dead_is_not_called: "not_rejected",
    a_saga_forgets_its_undos: "half_done",
    a_saga_ends_twice: "wrong_end",
    a_discard_names_no_call: "silent_doubt",
}
_SHOWN_BY = {
    failing_is_not_reported: "an_hour",
    a_limit_forgets_its_slots: "lift_limit",
    all_keys_share_one_limit: "lift_limit",
    a_line_stands_still: "lift_limit",
    an_outage_never_ends: "provider_returns",
    a_moved_timer_fires_at_once: "timers",
    a_cancelled_timer_fires: "timers",
    a_cancelled_event_is_published: "steer_delayed_events",
    a_hastened_event_waits: "steer_delayed_events",
    an_erasure_leaves_a_row: "erase",
    on_dead_is_not_called: "failing_events",
    a_saga_forgets_its_undos: "abort_saga",
    a_saga_ends_twice: "saga_finishes",
    a_discard_names_no_call: "discard",
}
"""The step that follows a mistake, if it is not a reset."""


def _kind_of_fault(history, mistake):
    mistake(history.world)
    history.take(_SHOWN_BY.get(mistake, "reset_to_earliest"))
    return history.end().kind


if __name__ == "__main__":
    with begun("log") as with_a_loss:
        with_a_loss.take("lose_events")
        print(json.dumps({mistake.__name__: in_fork(_kind_of_fault, with_a_loss, mistake) for mistake in MISTAKES}))
