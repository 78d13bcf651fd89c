"""The audit of the case ``timers`` sees each way in which a caller can have been told wrong."""

import pytest

from tests.acceptance.timers import audit

SET = (1, "set", False, "a")
FAULTS = ("lost", "double_effects", "fired_although_withdrawn", "never_set")


@pytest.mark.parametrize(
    ("change", "fired", "fault"),
    [
        ([], "a", None),
        ([], "", "lost"),
        ([], "aa", "double_effects"),
        ([], "ax", "never_set"),
        ([(1, "cancel", True, None)], "", None),
        ([(1, "cancel", True, None)], "a", "fired_although_withdrawn"),
        ([(1, "cancel", False, None)], "", "lost"),
        ([(1, "move", True, "b")], "ab", "fired_although_withdrawn"),
        ([(1, "move", False, "b")], "ab", None),
        ([(1, "move", False, "b")], "b", "lost"),
    ],
)
def test_the_audit_names_the_fault(change, fired, fault):
    found = audit([SET, *change], [(1, id) for id in fired])
    assert [name for name in FAULTS if found[name]] == [fault] * (fault is not None)
