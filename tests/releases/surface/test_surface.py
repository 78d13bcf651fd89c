"""Today's code has everything that a program for a release may use."""

import re

import pytest

from tests.releases.listed import RELEASES, ROOT
from tests.releases.rolling.record import RECORDED as GROUPS
from tests.releases.stored.record import DATA
from tests.releases.surface import formats, lines, recording

each_release = pytest.mark.parametrize("release", RELEASES, ids=str)
_HEX = re.compile(r"(?:X'|'\\x)((?:[0-9A-Fa-f]{2})+)'")
_PATH = re.compile(r"(?<![\w.])/+(?:home|Users|root|work|tmp|var|private)/[\w./-]*")
_RUN = ("json ", "probe ")
_RESTORE = (
    "Give it back, as a deprecated name if it has a successor, and give new inputs a default. Never edit a recording "
    "or a released migration; see docs/reference/upgrades.md."
)


def recorded(release):
    assert lines.path_of(release).exists(), f"{release} has no recorded surface; run `make release`"
    return lines.read(lines.path_of(release).read_text())


def lost(today, wanted):
    """Says what each release loses, among its lines that ``wanted`` chooses."""
    return "".join(
        f"release {release}: {one}\n"
        for release in RELEASES
        for one in lines.breaks({name: facts for name, facts in recorded(release).items() if wanted(name)}, today)
    )


@each_release
def test_the_release_is_recorded_as_its_line_says(release):
    surface = recorded(release)
    assert (DATA / release.commit).is_dir(), f"{release} has no recorded data; run `make release`"
    assert formats.of(surface).keys() == {"version", "tables", "embedded_log", "groups_file", "contract_files"}
    assert not formats.wrong_in_line(release, surface)
    assert release.first_line != any(name.startswith("migration ") for name in surface)


@each_release
def test_no_recording_has_a_path_of_the_machine_that_made_it(release):
    files = [lines.path_of(release), *(DATA / release.commit).rglob("*.*"), *(GROUPS / release.commit).glob("*")]
    texts = {file: file.read_text() for file in files}
    # Dumps have binary values in hexadecimal.
    texts = {file: text + "".join(repr(bytes.fromhex(one)) for one in _HEX.findall(text)) for file, text in texts.items()}
    assert {str(file): found for file, text in texts.items() if (found := _PATH.findall(text))} == {}


def test_names_flags_settings_routes_metrics_and_migrations_stay():
    today = recording.found(ROOT, "declared", *map(lines.path_of, RELEASES))
    if broken := lost(today, lambda name: not name.startswith((*_RUN, "format "))):
        pytest.fail(broken + _RESTORE, pytrace=False)
    now, last = formats.of(today), formats.of(recorded(RELEASES[-1]))
    assert now == last or formats.number(now["version"]) > formats.number(last["version"]), (
        f"today's code has {now}, the last release {last}; raise __version__ in src/bothends/__init__.py"
    )


def test_json_fields_and_probes_stay(pg_database):
    today = recording.found(ROOT, "json", database=pg_database)
    if broken := lost(today, lambda name: name.startswith(_RUN)):
        pytest.fail(broken + _RESTORE, pytrace=False)
    from tests.releases.surface.declared import commands, routes

    asked = {name.removeprefix("json ").partition(" --")[0] for name in today}
    printing = {name.removeprefix("command ").removesuffix("(--json)") for name in commands() if name.endswith("(--json)")}
    answering = {name.removeprefix("route ") for name, facts in routes().items() if "json" in facts and " GET " in name}
    unasked = (printing | answering) - asked - {"GET /api/openapi.json"}  # its fields are those of OpenAPI
    assert not unasked, "no release would record the JSON of these; ask for it in tests/releases/surface/story.py"


@pytest.mark.history
@each_release
def test_the_recording_is_what_the_release_shows(release, pg_database):
    shown = recording.of_release(release, pg_database)
    assert lines.breaks(shown, recorded(release)) + lines.breaks(recorded(release), shown) == []


_THEN = """\
command run: call
command run(--limit): max=10 min=1 optional value
json status .lag: type=number
python Error: call is=Exception
python add: call sync
python add(key): keyword optional position=1
python ok
"""


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("add(key)", "add(name)", "python add(key) is gone"),
        ("python add", "python put", "python add is gone"),
        ("position=1", "position=2", "python add(key) is no longer position=1"),
        ("keyword optional", "keyword", "python add(key) is no longer optional"),
        ("keyword optional", "optional", "python add(key) is no longer keyword"),
        ("sync", "async", "python add is no longer sync"),
        (" is=Exception", "", "python Error is no longer is=Exception"),
        ("max=10", "max=9", "command run(--limit) is no longer max=10"),
        ("type=number", "type=text", "json status .lag is no longer type=number"),
        ("sync\n", "sync\npython add(tx): keyword\n", "python add(tx) is new and required"),
        ("sync\n", "sync\npython add(tx): keyword optional\npython put: call\npython put(tx): keyword\n", None),
        (" position=1\n", "\n", "python add(key) is no longer position=1"),
        (" position=1\n", "\npython add(successor): keyword optional position=1\n", "python add(key) is no longer position=1"),
        ("python ok", "python ok: call sync", "python ok is now sync"),
        ("keyword optional", "keyword optional takes=a", "python add(key) is now takes=a"),
        ("keyword optional", "keyword optional max=9", "python add(key) is now max=9"),
        ("max=10 min=1", "max=11", None),
        (": type=number", "", None),
    ],
)
def test_a_loss_is_a_break_and_an_addition_is_none(old, new, said):
    assert old in _THEN
    found = lines.breaks(lines.read(_THEN), lines.read(_THEN.replace(old, new)))
    assert [one.partition(" (today")[0] for one in found] == ([said] if said else [])
