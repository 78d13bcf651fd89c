"""Withdraws a saga's step at its receiver, if the step has not begun by its deadline.

The receiver answers "not carried out" instead of running the handler. A withdrawn step is never undone, so in case of doubt the
step runs. To tell whether a step has begun, each attempt of a step that could be withdrawn is recorded first, which takes one
write for each attempt and one row in ``effects`` for each step. If a restore loses that row, a step that has run can be
withdrawn, and its saga notices only if it already has the step's reply.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from bothends.base.codecs.requests import WITHDRAW_AFTER, WITHDRAWN
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import Delivery, needs_run, skip_run
from bothends.engine.handling.transactions.hooks import AfterTransaction, HandlerTransactionHook
from bothends.features.requests.replies import EXPIRED, has_deadline
from bothends.service.requests.reply_rows import is_over
from bothends.stores.common import begun
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_log = logs.get("worker")


class WithdrawLateSagaStepsHook(HandlerTransactionHook):
    """Withdraws late saga steps, and records the runs of the others, so that no other worker withdraws them."""

    def skip_needless_runs(self, config: ConsumerRuntimeView, deliveries: Sequence[Delivery]) -> Steps[None]:
        steps = _select_withdrawable(deliveries)
        late = [step for step in steps if is_over(dict(step.record.headers), config.now(), WITHDRAW_AFTER)]
        not_begun = yield from begun.select_not_begun(config.store, config.number, map(_as_waiting, late))
        withdrawn = yield from begun.record_withdrawals(config.store, config.number, not_begun)
        for delivery in late:
            if delivery.name in withdrawn:
                skip_run(delivery, _WITHDRAWAL)

    def before_runs(self, config: ConsumerRuntimeView, part: Sequence[Delivery]) -> Steps[AfterTransaction | None]:
        """Records a run for each step that could be withdrawn later. A step whose withdrawal is already stored, for example by
        a worker with another copy of it, is withdrawn instead."""
        steps = _select_withdrawable(part)
        counted = yield from begun.count_runs(config.store, config.number, {step.name for step in steps})
        for delivery in steps:
            if delivery.name not in counted:
                skip_run(delivery, _WITHDRAWAL)

        def uncount_runs_without_effect(ended: Sequence[Delivery]) -> Steps[None]:
            if unused := counted - {delivery.name for delivery in ended if delivery.doubtful_runs}:
                yield from begun.uncount_runs(config.store, config.number, unused)

        return uncount_runs_without_effect if counted else None


def _select_withdrawable(deliveries: Sequence[Delivery]) -> list[Delivery]:
    """Returns the saga steps that have a withdrawal deadline and no known run. A resent copy is left out, because it may have
    run long ago."""
    steps = [delivery for delivery in deliveries if needs_run(delivery) and has_deadline(delivery, WITHDRAW_AFTER)]
    return [step for step in steps if not (step.resent is not None or step.doubtful_runs or _as_waiting(step).has_run)]


def _as_waiting(delivery: Delivery) -> begun.WaitingMessageRunHistory:
    redrives = 0 if delivery.stored is None else delivery.stored.redrives
    return begun.WaitingMessageRunHistory(delivery.name, delivery.history, delivery.crashes, redrives)


def _reply_withdrawn(_: object, ctx: Any) -> None:
    _log.warning(
        "step_withdrawn",
        effect="its saga's deadline has passed, so it is not carried out",
        do="if this consumer has no lag and no waiting messages, compare the clocks of its database and the saga's",
    )
    ctx.reply(WITHDRAWN)


_WITHDRAWAL = replace(EXPIRED, function=_reply_withdrawn)
