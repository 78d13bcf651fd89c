"""Stored errors and their fingerprints contain the path of the error's class, so that path outlives a move of the class."""

import pkgutil

import pytest

from bothends.core.consuming import class_path, fingerprint
from bothends.core.error_paths import importable_path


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
    error_class = pkgutil.resolve_name(importable_path(f"bothends.{path}"))
    error = error_class.__new__(error_class)
    assert (class_path(error), fingerprint(error, "handler_error")) == (f"bothends.{path}", recorded)


@pytest.mark.parametrize("path", ["builtins.ValueError", "shop.handling.running.once.Error", "Error"])
def test_any_other_path_is_imported_as_it_is_stored(path):
    assert importable_path(path) == path
