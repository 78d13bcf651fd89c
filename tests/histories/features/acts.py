"""What the application and its operators do during a history, each with the promise that can be checked at that moment."""

from tests.histories.features.plans import ORDERS, TASKS
from tests.histories.features.promises import is_owed, waits_for_lost_version
from tests.histories.features.world import RETENTION_S

_WARNING_LATE_S = 10
_ERASURES_MAX = 30


def send(world, label):
    ledger = world.ledger
    entry = ledger.entries[label]
    first = entry.message.equals
    equal = [one for one in ledger.by_id.values() if first and first in (one.label, one.message.equals)]
    waiting = [one for one in equal if not ledger.has_begun(one) and not one.is_given_up]
    id = world.send(entry.message)
    if joined := ledger.by_id.get(id):
        ledger.counts["joined calls"] += 1
        if ledger.has_begun(joined) or joined.removed:
            ledger.fault("wrongly_joined", f"{label} has joined {joined.label}")
        return
    if waiting:
        ledger.fault("not_unique", f"{label} is added although {waiting[0].label} has not begun")
    entry.id, entry.due_s = id, ledger.now_s + entry.message.delay_s
    ledger.by_id[id] = entry


def cancel(world, label):
    ledger = world.ledger
    entry = ledger.entries[label]
    if entry.message.kind == "task":
        is_cancelled = world.code.task.get_backend().cancel(entry.id)
        if not (is_cancelled or ledger.has_begun(entry) or entry.is_given_up):
            ledger.fault("not_cancelled", label)
    else:
        with world.transaction() as database:
            is_cancelled = world.code.shop.timers.cancel(database, label)
    if is_cancelled:
        _remove(ledger, [entry], "cancelled")


def _remove(ledger, entries, how):
    for entry in entries:
        entry.removed = entry.removed or (ledger.now_s, how)
        ledger.counts[how] += 1
        ledger.note(f"{how}: {entry.label}")


def pause(world):
    for consumer in world.consumers:
        world.run("consumers", "pause", consumer, "--yes")
    world.is_paused = True


def resume(world):
    for consumer in world.consumers:
        world.run("consumers", "resume", consumer, "--yes")
    world.is_paused = False


def note_deaths(world):
    """Returns the open dead letters with their entries. Each must have a cause of its own."""
    ledger = world.ledger
    letters = world.dead_letters()
    for letter, entry in letters:
        if letter["reason"] == "sequence_gap":
            has_cause = any(one.may_be_lost or one.has_died or one.message.trait == "broken" for one in entry.earlier)
        elif entry and entry.open_call:
            has_cause = True
            if letter["reason"] != "outcome_unknown" or entry.open_call not in letter["error"]:
                ledger.fault("silent_doubt", f"{entry.label} is dead as {letter['reason']}: {letter['error']}")
        else:
            has_cause = entry and (entry.message.kind == "order" or entry.message.trait == "broken")
            has_cause = has_cause and letter["reason"] != "unavailable"
        if not has_cause:
            ledger.fault("killed", f"{entry.label if entry else letter['consumer']} is dead as {letter['reason']}")
        if entry:
            entry.has_died = True
    return letters


def resolve(world):
    """Redrives the dead letters whose call the provider has recorded, with its result."""
    for letter, entry in note_deaths(world):
        if entry and entry.open_call and letter["reason"] == "outcome_unknown":
            result = f'call=done:"{entry.open_call}"'
            world.run("dead", "redrive", str(letter["id"]), "--consumer", letter["consumer"], "--effect", result, "--yes")
            world.ledger.counts["resolved calls"] += 1
            entry.open_call = None


def redrive(world):
    """Repairs the broken messages, and redrives all dead letters but those of orders, whose rejection is final."""
    world.ledger.is_repaired = True
    if "timeouts" in world.plan:
        resolve(world)
    for letter, entry in note_deaths(world):
        if letter["consumer"] != ORDERS and not (entry and waits_for_lost_version(world.ledger, entry)):
            world.run("dead", "redrive", str(letter["id"]), "--consumer", letter["consumer"], "--yes")
            world.ledger.counts["redrives"] += 1


def check_retention(world):
    ledger = world.ledger
    findings = world.run("health")["findings"]
    for consumer in world.consumers:
        old_s = ledger.now_s - RETENTION_S / 2 - _WARNING_LATE_S
        if old := [one for one in world.unread(consumer) if one.published_s < old_s and not one.runs]:
            ledger.counts["old backlogs"] += 1
            if not any(one["kind"] == "backlog_old" and consumer in str(one) for one in findings):
                ledger.fault("expires_silently", f"{old[0].label}; `health` has {[one['kind'] for one in findings]}")


def try_to_forget(world):
    """Deploys a release without the consumer, asks whether it may be forgotten, and goes back."""
    ledger = world.ledger
    with world.stopped("work"):
        for consumer in world.consumers:
            parked = world.parked(consumer)
            service, _, name = consumer.partition(".")
            declared = getattr(world.code, service).consumers
            removed = declared.pop(name)
            answer = world.run("consumers", "forget", consumer, "--dry-run")
            declared[name] = removed
            scheduled = [one for one in ledger.of(consumer) if one.id and one.message.delay_s and one.due_s > ledger.now_s]
            owed = [one for one in (*scheduled, *parked) if is_owed(ledger, one)]
            if owed and answer and not answer["refusal"]:
                ledger.fault("forgotten", f"{consumer}, which is owed {owed[0].label}")


def reset(world, to):
    """What the consumer has not read is given up by ``latest``. What is parked stays, and the command must say so."""
    with world.stopped("work"):
        for consumer in world.consumers:
            unread, parked = world.unread(consumer), world.parked(consumer)
            answer = world.run("consumers", "reset", consumer, "--to", to, "--yes")
            if answer and to == "latest":
                for entry in unread:
                    entry.may_be_lost = not entry.effects and entry not in parked
                if any(not world.ledger.has_begun(one) for one in parked) and not (
                    answer.get("waiting") or answer.get("parked")
                ):
                    world.ledger.fault("silent_reset", consumer)


def drop(world, tenant):
    """The command may leave what a worker has right now, and versions behind a gap, if it lists them."""
    ledger = world.ledger
    tenant = tenant if world.plan.names_tenant else None
    for consumer in world.consumers:
        meant = [one for one in world.parked(consumer) if tenant in (None, one.message.tenant)]
        answer = world.run("consumers", "drop", consumer, *(["--value", tenant] if tenant else []), "--yes")
        if answer is None:
            ledger.fault("wrong_drop", "the command refuses")
            return
        left = {one["id"]: one["why"] for one in answer["listed"]}
        for entry in meant:
            must_stay = ledger.has_begun(entry) or entry.message.kind == "undo"
            if must_stay != (left.get(entry.id) in ("begun", "undo")) and left.get(entry.id) != "busy" and not entry.removed:
                ledger.fault("wrong_drop", f"{entry.label} is {left.get(entry.id, 'dropped')}")
        dropped = [one for one in meant if one.id not in left]
        if answer["dropped"] != len(dropped):
            ledger.fault("wrong_drop", f"it reports {answer['dropped']} of {len(dropped)}")
        _remove(ledger, dropped, "dropped")


def erase(world, label):
    """Gives up all that is unhandled of a message's key. Relays are stopped for it, as the guide says."""
    ledger = world.ledger
    entry = ledger.entries[label]
    if entry.id is None:  # it has joined an equal call
        return
    note_deaths(world)
    key = entry.id if entry.message.consumer == TASKS else entry.message.key
    with world.stopped("relay"):
        for _ in range(_ERASURES_MAX):  # "run this command again"
            answer = world.answer("erase", "--key", key, "--unhandled", "--yes")
            for one in ledger.entries.values():
                if one.open_call and one.open_call in answer.said and answer.document:
                    one.open_call = None
            if answer.document is None or answer.status != 1:
                break
            world.tick()
        unhandled = [one for one in ledger.by_id.values() if one.message.key == entry.message.key and not one.effects]
        if answer.document and answer.status != 1:
            _check_listed_calls(ledger, key, answer)
            ledger.erased_keys.add(key)
            _remove(ledger, unhandled, "erased")
            for earlier in (earlier for one in unhandled for earlier in one.earlier if earlier.id is None):
                earlier.may_be_lost = True  # "all versions up to the highest one that was given up count as handled"
        elif answer.document:
            ledger.fault("not_erased", f"{key}: {answer.document['unhandled']}")


def _check_listed_calls(ledger, key, answer):
    """An erasure may leave only the calls of tasks whose label begins with the key, and must then exit with 3."""
    listed = {call["id"] for call in answer.document["task_calls"]}
    calls = [one for one in ledger.by_id.values() if one.message.consumer == TASKS]
    expected = {one.id for one in calls if (one.message.equals or one.label).startswith(f"{key}-")}
    if unexpected := listed - expected:
        ledger.fault("not_erased", f"{key}: the calls {sorted(unexpected)} are listed, and do not have the key")
    if (answer.status, answer.document["erased"]) != ((3, False) if listed else (0, True)):
        ledger.fault("not_erased", f"{key}: exit status {answer.status} with the calls {sorted(listed)}")
