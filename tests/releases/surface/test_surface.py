"""The surface of the code equals ``snapshot.txt``, so that each change of it shows in a diff."""

import pytest

from tests.releases.surface import lines, recording

_FROM_THE_STORY = ("json ", "probe ")
_ADVICE = (
    "The surface differs from tests/releases/surface/snapshot.txt. If that is intended, run "
    "`.venv/bin/python -m tests.releases.surface`, and commit the file. A change that breaks a documented program needs an "
    "upgrade step in CHANGELOG.md."
)


def compare(today, *, from_the_story):
    recorded = {name: facts for name, facts in lines.snapshot().items() if name.startswith(_FROM_THE_STORY) == from_the_story}
    if changed := lines.differences(recorded, today):
        pytest.fail("\n".join([*changed, _ADVICE]), pytrace=False)


def test_names_flags_settings_routes_and_metrics_equal_the_snapshot():
    compare(recording.found("declared"), from_the_story=False)


@pytest.mark.slow
def test_json_fields_and_probes_equal_the_snapshot(pg_database):
    compare(recording.found("json", database=pg_database), from_the_story=True)


def test_the_snapshot_has_the_json_of_every_command_and_route():
    surface = lines.snapshot()
    asked = {name.removeprefix("json ").partition(" --")[0] for name in surface if name.startswith("json ")}
    printing = {name.removeprefix("command ").removesuffix("(--json)") for name in surface if name.endswith("(--json)")}
    answering = {name.removeprefix("route ") for name in surface if name.startswith("route GET ") and "json" in surface[name]}
    assert printing
    assert answering
    unasked = (printing | answering) - asked - {"GET /api/openapi.json"}  # its fields are those of OpenAPI
    assert not unasked, "ask for the JSON of these in tests/releases/surface/story.py"


@pytest.mark.parametrize(
    ("before", "after", "changed"),
    [
        ("python add: call sync", "python add: sync call", []),
        ("python add", "python put", ["- python add", "+ python put"]),
        ("python add", "python add\npython put", ["+ python put"]),
        ("python add", "python add: call", ["- python add", "+ python add: call"]),
        ("json a .b: type=number", "json a .b: type=text", ["- json a .b: type=number", "+ json a .b: type=text"]),
        ("json a .b", "", ["- json a .b"]),
        ("json a .b: type=number", "json a .b", []),
        ("json a .b", "json a .b: type=number", []),
    ],
)
def test_every_change_is_a_difference_except_a_null_value(before, after, changed):
    assert lines.differences(lines.read(before), lines.read(after)) == changed
