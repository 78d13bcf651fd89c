"""Each release is recorded, and its migrations stay as they were released."""

import re
from dataclasses import replace
from itertools import pairwise

import pytest

from tests.releases import checksums, formats
from tests.releases.listed import RELEASES, ROOT
from tests.releases.rolling.record import RECORDED as GROUPS
from tests.releases.stored.record import DATA
from tests.releases.surface import lines

each_release = pytest.mark.parametrize("release", RELEASES, ids=str)
_HEX = re.compile(r"(?:X'|'\\x)((?:[0-9A-Fa-f]{2})+)'")
_PATH = re.compile(r"(?<![\w.])/+(?:home|Users|root|work|tmp|var|private)/[\w./-]*")


@each_release
def test_the_release_is_recorded(release):
    assert (DATA / release.commit).is_dir(), f"{release} has no recorded data; run `make release`"
    last = f"stores/migrations/postgresql/{release.tables:04}_"
    assert any(path.startswith(last) for path in checksums.recorded()), f"{release} has no checksums; run `make release`"


def test_no_released_migration_has_changed():
    today = checksums.of(ROOT)
    changed = [path for path, checksum in checksums.recorded().items() if today.get(path) != checksum]
    assert changed == [], "restore these files, and make the change in a new migration"


@pytest.mark.slow
@pytest.mark.history
@pytest.mark.parametrize("release", [release for release in RELEASES if not release.first_line], ids=str)
def test_the_checksums_are_those_of_the_release(release):
    released = checksums.of(release.tree())
    assert released
    assert released.items() - checksums.recorded().items() == set()


def test_each_release_has_a_higher_version():
    numbers = [formats.number(release.version) for release in RELEASES[1:]]  # the first two share a version
    assert all(earlier < later for earlier, later in pairwise(numbers)), "raise __version__, and list the new commit"


def test_a_change_of_a_format_has_a_higher_version_than_the_last_release():
    last = RELEASES[-1]
    is_higher = formats.number(formats.of(ROOT)["version"]) > formats.number(last.version)
    assert is_higher or not formats.wrong_in_line(last, ROOT), "raise __version__ in src/bothends/__init__.py"


@pytest.mark.slow
def test_a_wrong_line_is_found():
    today = formats.of(ROOT)
    right = replace(RELEASES[-1], **today)
    assert formats.wrong_in_line(right, ROOT) == []
    [wrong] = formats.wrong_in_line(replace(right, tables=1), ROOT)
    assert f"has tables = 1, but its code has {today['tables']}" in wrong


def paths_in(files):
    texts = {file: file.read_text() for file in files}
    # Dumps have binary values in hexadecimal.
    texts = {file: text + "".join(repr(bytes.fromhex(one)) for one in _HEX.findall(text)) for file, text in texts.items()}
    return {str(file): found for file, text in texts.items() if (found := _PATH.findall(text))}


@pytest.mark.slow
@each_release
def test_no_recording_has_a_path_of_the_machine_that_made_it(release):
    assert paths_in([*(DATA / release.commit).rglob("*.*"), *(GROUPS / release.commit).glob("*")]) == {}


def test_the_snapshot_has_no_path_of_the_machine_that_made_it():
    assert paths_in([lines.SNAPSHOT]) == {}
