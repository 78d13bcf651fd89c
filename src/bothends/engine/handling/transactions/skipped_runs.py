"""Finds the messages whose handler need not run, such as a request whose caller has given up.

Such a message gets a substitute handler with ``skips_run=True``, which only settles it. The gates never see the message, so it
uses no slot of a limit, waits for no outage, and does not affect a circuit. It still waits behind earlier messages of its key.

A saga's step is withdrawn in this way if it has not begun by its deadline. A withdrawn step is never undone, so in case of
doubt the step runs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from bothends.base.codecs.requests import WITHDRAW_AFTER, WITHDRAWN
from bothends.engine.handling.transactions.consumer_view import ConsumerConfigView
from bothends.engine.handling.transactions.delivery import Delivery, needs_run, skip_run
from bothends.features.requests.replies import EXPIRED, has_deadline, has_missed_deadline
from bothends.service.requests.reply_rows import is_over
from bothends.stores.common.begun import WaitingMessage, count_runs, record_withdrawals, select_not_begun
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_log = logs.get("worker")


def skip_needless_runs(config: ConsumerConfigView, deliveries: Sequence[Delivery]) -> Steps[None]:
    """Gives a substitute handler to cancelled Django tasks, expired requests and late saga steps. Called before the gates, and
    again before the start marker is written, because a gate may have paused. Runs outside a transaction."""
    if (find_cancelled := config.consumer.find_cancelled) is not None:
        runs = list(filter(needs_run, deliveries))
        substitutes = yield from find_cancelled(
            config.store.admin, [delivery.message for delivery in runs if delivery.message is not None]
        )
        for delivery in runs:
            if delivery.name in substitutes:
                skip_run(delivery, substitutes[delivery.name])
    if config.consumer.commands:
        for delivery in filter(needs_run, deliveries):
            is_late = has_deadline(delivery) and is_over(dict(delivery.record.headers), config.now())
            if is_late and (not delivery.effects or (yield from has_missed_deadline(config, delivery))):
                skip_run(delivery, EXPIRED)
        yield from _withdraw_late_steps(config, deliveries)


def count_step_runs(config: ConsumerConfigView, part: Sequence[Delivery]) -> Steps[set[tuple[str, str]]]:
    """Records a run for each saga step that could be withdrawn later, and returns the names of those steps. A step whose
    withdrawal is already stored, for example by a worker with another copy of it, is withdrawn instead. Runs outside a
    transaction, right before the handlers."""
    steps = _select_withdrawable(config, part)
    counted = yield from count_runs(config.store, config.number, {step.name for step in steps})
    for delivery in steps:
        if delivery.name not in counted:
            skip_run(delivery, _WITHDRAWAL)
    return counted


def _withdraw_late_steps(config: ConsumerConfigView, deliveries: Sequence[Delivery]) -> Steps[None]:
    steps = _select_withdrawable(config, deliveries)
    late = [step for step in steps if is_over(dict(step.record.headers), config.now(), WITHDRAW_AFTER)]
    not_begun = yield from select_not_begun(config.store, config.number, map(_as_waiting, late))
    withdrawn = yield from record_withdrawals(config.store, config.number, not_begun)
    for delivery in late:
        if delivery.name in withdrawn:
            skip_run(delivery, _WITHDRAWAL)


def _select_withdrawable(config: ConsumerConfigView, deliveries: Sequence[Delivery]) -> list[Delivery]:
    """Returns the saga steps that have a withdrawal deadline and no known run. A resent copy is left out, because it may have
    run long ago."""
    steps = [delivery for delivery in deliveries if needs_run(delivery) and has_deadline(delivery, WITHDRAW_AFTER)]
    return [step for step in steps if not (step.resent is not None or step.doubtful_runs or _as_waiting(step).has_run)]


def _as_waiting(delivery: Delivery) -> WaitingMessage:
    redrives = 0 if delivery.stored is None else delivery.stored.redrives
    return WaitingMessage(delivery.name, delivery.history, delivery.crashes, redrives)


def _reply_withdrawn(_: object, ctx: Any) -> None:
    _log.warning(
        "step_withdrawn",
        effect="its saga's deadline has passed, so it is not carried out",
        do="if this consumer has no lag and no waiting messages, compare the clocks of its database and the saga's",
    )
    ctx.reply(WITHDRAWN)


_WITHDRAWAL = replace(EXPIRED, function=_reply_withdrawn)
