"""The promises of the manual, as statements about the ledger. None knows how the product keeps it, or reads its tables."""

from collections import defaultdict

from tests.histories.features.plans import ORDERS, SAGA, TASKS, WINDOW_S

PROMISES = {
    "doubled": "a message has at most one effect",
    "lost": "a message that nobody has given up has its effect in the end",
    "killed": "a message becomes a dead letter only by its own fault, and never by an outage or by waiting",
    "overtaken": "the messages of a key have their effects in order",
    "early": "a delayed message does not run before its time",
    "starved": "a message whose tenant works, and whose limits have room, runs soon",
    "over_limit": "a handler runs no more often than its limits allow",
    "priority": "a call of the high band does not wait for the backlog of the low one",
    "not_unique": "while a unique call has not begun, an equal one is not added",
    "wrongly_joined": "a call joins only one that has not begun, and that will run",
    "not_cancelled": "a call that has not begun can be cancelled",
    "revived": "a message that was cancelled, erased or dropped does not run",
    "rejected_and_done": "`on_dead` is not called where an effect may have happened",
    "silent_doubt": "a call that has timed out is reported as `outcome_unknown`, and its caller is not told that it has failed",
    "not_withdrawn": "a step with an undo does not begin after its deadline",
    "half_done": "an instance of a saga ends once, and has its step's effect if and only if it has finished",
    "forgotten": "`consumers forget` refuses while something is owed to the consumer",
    "expires_silently": "`health` reports a message that has used half of its topic's retention",
    "wrong_drop": "dropping removes the waiting messages that have not begun, except for undos, and no others",
    "not_erased": "`erase` succeeds if it is repeated",
    "wrong_result": "the result of a call says whether it has run, or was taken back",
    "silent_reset": "a reset to the end says that waiting messages will still run",
    "false_alarm": "`health` is green once everything is handled",
    "crash": "no command, relay or worker meets an error that it did not expect, or hangs",
}
_SOON_S, _SOON_IN_TROUBLE_S = 8, 65
"""How long a message may wait without a cause: the promised 5 seconds or a minute, and a few ticks."""
_LATE_S = 4
"""The ticks that a message takes from a relay to a worker, and that news takes from one worker's thread to another."""
_PASSING_MAX = 3


def _runs_under(ledger, entry, by):
    """Returns the times of all runs that count for the same limit as this entry."""
    same = (one for one in ledger.of(entry.message.consumer) if by is None or one.message.tenant == entry.message.tenant)
    return sorted(run.at_s for one in same for run in one.runs)


def count_idle_second(world):
    """Adds a second to each message that has never run, and has no cause to wait that its user could name."""
    ledger, plan = world.ledger, world.plan
    for entry in (one for consumer in world.consumers for one in ledger.of(consumer)):
        message = entry.message
        if entry.published_s is None or entry.runs or not is_owed(ledger, entry) or entry.has_died:
            continue
        if world.is_paused or ledger.is_down(message.tenant):
            entry.idle_s = 0
            continue
        if any(not (one.effects or one.removed) for one in entry.earlier):
            continue
        if any(
            ledger.now_s - max(_runs_under(ledger, entry, by), default=-WINDOW_S) < 1.1 * WINDOW_S / runs + 2
            for by, runs in plan.rates.items()
        ):
            continue
        entry.idle_s += 1
        refused = {
            one.message.tenant for one in ledger.of(message.consumer) if any(run.result == "refused" for run in one.runs)
        }
        is_in_trouble = message.tenant in refused if plan.names_tenant else bool(refused)
        if entry.idle_s > (_SOON_IN_TROUBLE_S if is_in_trouble else _SOON_S):
            ledger.fault("starved", f"{entry.label} of {message.tenant} has waited {entry.idle_s} s without a cause")


def is_owed(ledger, entry):
    """Returns whether a message that was sent must still have its effect."""
    plan, kind = ledger.plan, entry.message.kind
    if entry.id is None or entry.effects or entry.is_given_up or kind in ("order", "start"):
        return False
    if kind == "request":
        return not plan.asks_expire
    if kind == "step":  # after its deadline it may be withdrawn, unless it has begun
        return ledger.has_begun(entry) or ledger.now_s < entry.published_s + plan.step_s - _LATE_S
    return not waits_for_lost_version(ledger, entry)


def waits_for_lost_version(ledger, entry):
    """Erased and dropped versions count as handled, but those that a reset has skipped do not."""
    return "sequence" in ledger.plan and any(one.may_be_lost and not one.effects for one in entry.earlier)


def is_unsettled(ledger):
    """Returns whether an order has yet to ask, or a saga's instance to come to a consistent end."""
    asking = [one for one in ledger.of(ORDERS) if not one.is_given_up and ledger.entries[f"{one.label}-request"].id is None]
    return bool(asking or find_half_done(ledger))


def _ends_of(ledger, start):
    return [(at_s, word) for word in ("finished", "TimedOut", "StepFailed") for at_s in ledger.notes[start.label, word]]


def _parts_of(ledger, start):
    return (ledger.entries[f"{start.label}-{kind}"] for kind in ("step", "undo"))


def find_half_done(ledger):
    """Returns the labels of the starts whose instances have not come to a consistent end."""
    found = []
    for start in ledger.of(SAGA):
        step, undo = _parts_of(ledger, start)
        words = [word for _, word in _ends_of(ledger, start)]
        is_whole = len(step.effects) - len(undo.effects) == (words == ["finished"]) or undo.may_be_lost
        found += [] if len(words) == 1 and is_whole else [start.label]
    return found


def check_end(ledger):
    for entry in ledger.entries.values():
        _check_message(ledger, entry)
    for entry in ledger.of(TASKS):
        if entry.message.priority > 0 and entry.runs:
            _check_priority(ledger, entry)
    for start in ledger.of(SAGA):
        step, _ = _parts_of(ledger, start)
        if _count_timeouts(step) and ledger.notes[start.label, "StepFailed"]:
            ledger.fault("silent_doubt", f"{start.label} has got `StepFailed`")
        timed_out_s = min(ledger.notes[start.label, "TimedOut"], default=float("inf")) + _LATE_S
        if not ledger.has_begun(step, timed_out_s) and (late := [run for run in step.runs if run.at_s >= timed_out_s]):
            ledger.fault("not_withdrawn", f"{step.label} runs {late[0].at_s - timed_out_s + _LATE_S:.0f} s after `TimedOut`")
    for label in find_half_done(ledger):
        ledger.fault("half_done", label)
    _check_limits(ledger)


def check_results(world):
    for entry in world.ledger.of(TASKS):
        is_erased = entry.id in world.ledger.erased_keys
        if (entry.effects or entry.removed) and not is_erased:
            status = world.code.task.get_backend().get_result(entry.id).status
            if status != ("SUCCESSFUL" if entry.effects else "FAILED"):
                world.ledger.fault("wrong_result", f"{entry.label} is {status}")


def _count_timeouts(entry):
    return sum(run.result == "timed out" for run in entry.runs)


def _check_message(ledger, entry):
    label = entry.label
    if entry.open_call:
        ledger.fault("silent_doubt", f"nothing has named the call of {label}")
    if len(entry.effects) > 1 or _count_timeouts(entry) > 1:
        ledger.fault("doubled", label)
    if is_owed(ledger, entry):
        ledger.fault("lost", label)
    if entry.runs and entry.runs[0].at_s < (entry.due_s or 0) - 0.1:
        ledger.fault("early", label)
    if entry.removed and any(run.at_s > entry.removed[0] for run in entry.runs):
        ledger.fault("revived", f"{label}, which was {entry.removed[1]}")
    if ledger.notes[label, "rejected"] and (entry.effects or ledger.entries[f"{label}-request"].effects):
        ledger.fault("rejected_and_done", label)
    may_pass = "hold" not in ledger.plan and "sequence" not in ledger.plan
    for one in entry.earlier:
        is_excused = one.may_be_lost or (
            may_pass and not one.message.times_out and (one.has_died or one.message.trait == "broken")
        )
        if entry.effects and one.effects and entry.effects[0] < one.effects[0] and not is_excused:
            ledger.fault("overtaken", f"{one.label} by {label}")


def _check_priority(ledger, high):
    """Counts the low calls of its tenant that succeed while it waits for its first run."""
    low = [one for one in ledger.of(TASKS) if one.message.priority < 0 and one.message.tenant == high.message.tenant]
    runs = [run for one in low for run in one.runs if run.result == "done"]
    if (passed := sum(high.published_s + 2 < run.at_s < high.runs[0].at_s for run in runs)) > _PASSING_MAX:
        ledger.fault("priority", f"{passed} low calls have passed {high.label}")


def _check_limits(ledger):
    """A run may begin a tick after it was admitted."""
    for by, runs in ledger.plan.rates.items():
        times = defaultdict(list)
        for entry in ledger.entries.values():
            times[entry.message.consumer, by and entry.message.tenant] += [run.at_s for run in entry.runs]
        for (consumer, value), some in times.items():
            some.sort()
            for first_s, last_s in zip(some, some[runs:], strict=False):
                if last_s - first_s < WINDOW_S - 1.2:
                    ledger.fault("over_limit", f"{consumer} has {runs + 1} runs of {value or 'all'} from {first_s:.0f} s on")
