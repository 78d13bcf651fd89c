"""Mistakes that the oracle must notice. ``python -m tests.histories.mistakes`` prints the kind of fault that each one gives."""

import json
import logging
import time
from datetime import UTC, datetime

from tests.histories import commands
from tests.histories.forking import in_fork
from tests.histories.history import begun


def _falsify(command, change):
    """Lets ``change`` edit each document of a command."""
    plain = commands.run

    def run(arguments):
        answer = plain(arguments)
        if arguments[0] == command:
            change(answer.document)
        return answer

    commands.run = run


def none(world):
    pass


def the_inbox_forgets(world):
    world.sql("stock", "delete from bothends_inbox")


def health_is_always_green(world):
    _falsify("health", lambda health: health.update(ok=True, findings=[]))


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


MISTAKES = {
    none: None,
    the_inbox_forgets: "doubled",
    health_is_always_green: "green",
    a_loss_is_not_named: "hidden",
    a_loss_is_called_verified: "falsely_verified",
    a_handled_event_is_called_lost: "falsely_lost",
    the_lag_counts_a_leap: "false_lag",
    a_resend_sends_nothing: "no_cure",
    a_worker_breaks: "crash",
}


def _kind_of_fault(history, mistake):
    mistake(history.world)
    history.take("reset_to_earliest")
    return history.end().kind


if __name__ == "__main__":
    with begun("log") as with_a_loss:
        with_a_loss.take("lose_events")
        print(json.dumps({mistake.__name__: in_fork(_kind_of_fault, with_a_loss, mistake) for mistake in MISTAKES}))
