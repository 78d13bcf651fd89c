"""Pickles and stored errors name modules, so these paths outlive a move."""

import pickle
import pkgutil
from datetime import UTC, datetime

import pytest

import bothends
import bothends.testing
from bothends.compat.moved_modules import MOVED_MODULES
from bothends.core.consuming import class_path, fingerprint

MODULES_IN_0_3 = {
    "AsyncBatchContext": "contexts",
    "AsyncContext": "contexts",
    "AsyncContextTimers": "context_timers",
    "BatchContext": "contexts",
    "Context": "contexts",
    "ContextTimers": "context_timers",
    "ForeignJson": "foreign",
    "JobRun": "jobs",
    "Limit": "core.limits",
    "Message": "message",
    "NotDone": "events",
    "Retry": "core.retry",
    "SagaEnd": "sagas.endings",
    "StepFailed": "service.sagas.definition",
    "TimerOptions": "codecs.timer_calls",
    "TimerSet": "core.timers",
    "Timers": "timers",
    "Tombstone": "events",
    "upcast": "versions",
}


@pytest.mark.parametrize(("name", "module"), MODULES_IN_0_3.items())
def test_a_pickled_public_class_is_found_under_its_old_path(name, module):
    assert pickle.loads(f"cbothends.{module}\n{name}\n.".encode()) is getattr(bothends, name)


def test_a_pickled_dead_letter_of_the_test_kit_is_found_under_its_old_path():
    assert pickle.loads(b"cbothends.testing.dead_letters\nDead\n.") is bothends.testing.Dead


def test_a_pickled_object_of_a_moved_class_is_read():
    run = bothends.JobRun(datetime(2026, 1, 1, tzinfo=UTC))
    stored = pickle.dumps(run, protocol=0).replace(b"bothends.service.jobs", b"bothends.jobs")
    assert b"bothends.jobs" in stored
    assert pickle.loads(stored) == run


@pytest.mark.parametrize(
    ("path", "recorded"),
    [
        ("config.passwords.NoPassword", "1fc4d31e2c9d6f9a"),
        ("core.consuming.HandlerTimeout", "159b71b6b31e24d0"),
        ("core.consuming.OutcomeUnknown", "034256b7aa08fe16"),
        ("core.consuming.SwallowedError", "9ab8d9ea5660a585"),
        ("handling.running.once.RunIsVoid", "7b39d8c3bf874f28"),
        ("handling.transactions.commands.Released", "046a818a71e81cf6"),
        ("handling.transactions.verdict.NotCommitted", "555e0a5063d71d14"),
        ("stores.connection.CommitRefused", "a9a7916c310546a0"),
        ("system.interrupts.Interrupted", "ba4650be6112890d"),
    ],
)
def test_an_error_keeps_its_stored_path_and_its_fingerprint(path, recorded):
    error_class = pkgutil.resolve_name(f"bothends.{path}")
    error = error_class.__new__(error_class)
    assert (class_path(error), fingerprint(error, "handler_error")) == (f"bothends.{path}", recorded)


def test_only_the_listed_old_paths_can_be_imported():
    assert all(pkgutil.resolve_name(old) for old in MOVED_MODULES)
    with pytest.raises(ModuleNotFoundError):
        __import__("bothends.handling.running.runner")
