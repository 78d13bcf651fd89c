"""The operator who does what the product prints, and what the manual says about dead letters."""

import re
import shlex
from collections import Counter

from bothends.features.lost_events.missing_events import SILENT_S
from tests.histories import oracle, payment_oracle
from tests.histories.faults import Fault
from tests.histories.ledger import effects_of

_ROUNDS_MAX = 6
_TRIES_MAX = 3
_PRINTED = re.compile(r"`bothends ((?:outbox resend|consumers (?:resume|reset|forget)|topics (?:create|recover))[^`]*)`")
_NAMED_IN_AN_ERROR = re.compile(r"To continue, run: bothends (consumers reset CONSUMER --topic \S+ --partition \d+ --to \d+)")


def repair(world):
    """Starts everything, mends the causes of failures, and follows `health` until it has nothing new to ask. The product's
    claims are checked at each look. Returns the last one."""
    world.start()
    if world.failures:
        mend_causes(world)
    tries = Counter()
    for _ in range(_ROUNDS_MAX):
        missing = world.let_compare()
        look = oracle.Look(world, world.let_compare() if world.let_lines_move() else missing)
        if not _printed(world, look, tries) and look.has_silent_source() and look.hidden():
            world.settle(SILENT_S)
            look = oracle.Look(world, world.missing())
        oracle.check_no_repeats(world)
        look.check_claims()
        printed = _printed(world, look, tries)
        has_redriven = redrive(world, look.dead) | payment_oracle.resolve(world)
        if not _follow(world, printed, tries) and not has_redriven:
            break
    return look


def _printed(world, look, tries):
    """A worker's error may name a better reset than `health` does, so that one counts."""
    named = {
        f"consumers reset {name.removeprefix('worker ')} ": found[1].replace("CONSUMER", name.removeprefix("worker "))
        for name, error in world.workers.errors.items()
        if (found := _NAMED_IN_AN_ERROR.search(str(error)))
    }
    fixes = [command for finding in look.health["findings"] for command in _PRINTED.findall(finding["fix"])]
    fixes = [command for command in fixes if "--dry-run" not in command and not command.startswith(tuple(named))]
    asks_for_a_check = any("`bothends topics check`" in finding["fix"] for finding in look.health["findings"])
    if asks_for_a_check and any(row["needed"] and row["state"] == "missing" for row in world.read("topics", "check")):
        fixes.append("topics create")
    return sorted(command for command in {*named.values(), *fixes} if tries[command] >= 0)


def _follow(world, printed, tries):
    """Runs the commands, and starts again what has stopped. Returns whether there was anything to do. A command that the
    product refuses gets a negative number of ``tries``, and so does one that cannot end its finding."""
    errors = [str(error) for process in (world.relay, world.workers) for error in process.errors.values()]
    errors = [error for error in errors if tries[error] < _TRIES_MAX - 1]
    tries.update(errors)
    if errors or any(command.startswith(("consumers reset", "topics")) for command in printed):
        world.stop()
    for command in printed:
        if tries[command] == _TRIES_MAX:
            raise Fault("no_cure", f"`bothends {command}`")
        answer = world.run(*shlex.split(command), *([] if command.startswith("topics create") else ["--yes"]))
        tries[command] = -1 if answer is None or answer.get("not_kept") or "--since" in command else tries[command] + 1
        if command.startswith("consumers resume"):
            world.paused.discard(command.rpartition(".")[2].removeprefix("new-"))
    world.start(adopt=any("--adopt" in error for error in errors))
    return bool(printed or errors)


def mend_causes(world):
    """Lets failing events succeed from now on, and tries those at once that wait for a retry."""
    world.failures.clear()
    for key in world.read("keys", "list"):
        if key["state"] in ("parked", "waiting"):
            world.change(
                "keys", "retry", key["key"] or key["message_id"], "--consumer", key["consumer"], "--topic", key["topic"]
            )


def redrive(world, letters):
    """Redrives dead letters, or discards them. Returns whether it has redriven any."""
    there = world.effects() if letters else {}
    verbs = {str(letter["id"]): _verb_for(world, letter, there) for letter in letters}
    for verb in ("redrive", "discard"):
        if numbers := [number for number in verbs if verbs[number] == verb]:
            world.change("dead", verb, *numbers, "--service", "stock")
    return "redrive" in verbs.values()


def _verb_for(world, letter, there):
    """For ``maybe_handled``: "Redrive it only if its effect is missing", and "in one consumer only". A letter stays if its
    handler has left."""
    consumer = next((one for one in world.release.consumers if letter["consumer"] in (one.full_name, one.group)), None)
    if consumer is None:
        return None
    event = world.ledger.events[letter["message_id"]]
    effects = effects_of([event], world.ledger.has_had[consumer.first_name])
    is_done_elsewhere = any(world.ledger.decided.get(one, consumer.first_name) != consumer.first_name for one in effects)
    if (letter["reason"] == "maybe_handled" or is_done_elsewhere) and all(effect in there for effect in effects):
        return "discard"
    if letter["reason"] == "maybe_handled":
        world.ledger.decided |= dict.fromkeys(effects_of([event], consumer.handlers), consumer.first_name)
    return "redrive" if effects_of([event], consumer.handlers) else None
