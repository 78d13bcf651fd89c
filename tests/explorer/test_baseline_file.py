"""The baseline file, as people and editors save it, and as the check changes it."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from bothends.errors import ConfigError
from bothends.explorer.findings.baseline import BaselineAcceptRequest, BaselineOptions
from bothends.explorer.findings.baseline_file import BaselineFileEntry, read_baseline, update_baseline
from bothends.explorer.findings.reports import Report

TEXT = """\
# Ours.

# Asked Zoë about this.
[[accepted]]
code = "hooks:receive"
reason = "one row for each attempt"
harms = [
    "deliveries doubled by a repeat",  # since May
    "hooks.count different by a repeat",
]

# The shop.
[[accepted]]
code = "shop:pay"
reason = "a second receipt does no harm"
harms = ['call send_mail doubled by a crash', "call send_mail doubled by an error"]
found_by = "test_pay"
"""
HOOKS = BaselineFileEntry(
    "hooks:receive", ("deliveries doubled by a repeat", "hooks.count different by a repeat"), "one row for each attempt"
)
SHOP = BaselineFileEntry(
    "shop:pay",
    ("call send_mail doubled by a crash", "call send_mail doubled by an error"),
    "a second receipt does no harm",
    "test_pay",
)
NEW = BaselineFileEntry("jobs:sweep", ('odd "name" lost by a crash',), 'said "fine" \\ \x7f 🙂 to it', "calls 1")


@pytest.fixture
def path(tmp_path):
    (tmp_path / "baseline.toml").write_text(TEXT, "utf-8")
    return tmp_path / "baseline.toml"


@pytest.mark.parametrize(
    "data",
    [TEXT.encode("utf-8-sig"), TEXT.replace("\n", "\r\n").encode(), TEXT.rstrip().encode()],
    ids=["byte order mark", "crlf", "no last line break"],
)
def test_a_file_is_read_and_changed_however_it_was_saved(path, data):
    path.write_bytes(data)
    assert read_baseline(path) == [HOOKS, SHOP]
    update_baseline(path, [NEW], [SHOP])
    assert read_baseline(path) == [HOOKS, NEW]
    assert path.read_bytes().count(b"\r\n") == (path.read_bytes().count(b"\n") if b"\r\n" in data else 0)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_utf_16_is_refused_and_left_alone(path, encoding):
    path.write_bytes(data := TEXT.encode(encoding))
    with pytest.raises(ConfigError, match=r"baseline\.toml:\d: this is not UTF-8 text, but perhaps UTF-16"):
        update_baseline(path, [NEW], [])
    assert path.read_bytes() == data


@pytest.mark.parametrize("text", ["", "\n", "\ufeff", "# nothing yet\n"])
def test_an_empty_file_accepts_nothing(path, text):
    path.write_text(text, "utf-8")
    assert read_baseline(path) == []
    update_baseline(path, [NEW], [])
    assert read_baseline(path) == [NEW]


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ('reason = "a second', 'raeson = "a second', ":15: 'raeson' is not a valid key in an entry; use one of code, harms"),
        ("a second receipt does no harm", "TODO", ":15: this entry has no reason; explain"),
        ('reason = "a second receipt does no harm"', "", ":13: this entry has no reason"),
        ('code = "shop:pay"', "", ":13: this entry names no code"),
        ('code = "shop:pay"', "code = 7", ":14: code is not text"),
        ('code = "shop:pay"', "code = shop:pay", ":14: this is not valid TOML"),
        ("deliveries doubled", "deliveries dubbled", ":8: 'deliveries dubbled by a repeat' is not a harm; copy"),
        ("deliveries doubled", "the invariant broken", ":8: a broken invariant cannot be accepted"),
        ("harms = ['call", "harms = 7 # ['call", ":16: this entry has no list of harms"),
        ("# The shop.\n[[accepted]]", "\n[[acepted]]", ":13: 'acepted' is unknown here; begin each"),
        ("# The shop.", "<<<<<<< HEAD\n=======\n>>>>>>> theirs", ":12: the file has an unresolved merge conflict; keep"),
        (TEXT, '\n[accepted]\ncode = "a:b"', ":2: this is not a list of entries"),
    ],
)
def test_a_mistake_is_told_with_its_line_and_the_file_is_left_alone(path, old, new, said):
    path.write_text(text := TEXT.replace(old, new), "utf-8")
    with pytest.raises(ConfigError, match=f"baseline.toml{said}"):
        read_baseline(path)
    with pytest.raises(ConfigError, match=f"baseline.toml{said}"):
        update_baseline(path, [NEW], [])
    assert path.read_text("utf-8") == text


def test_a_file_that_cannot_be_read_is_no_empty_one(path):
    with pytest.raises(ConfigError, match=r"there is no baseline .*other\.toml"):
        read_baseline(path.with_name("other.toml"))
    with pytest.raises(ConfigError, match="cannot be read"):
        read_baseline(path.parent)
    path.write_bytes(TEXT.encode("cp1252"))
    with pytest.raises(ConfigError, match=":3: this is not UTF-8"):
        read_baseline(path)


def test_a_change_keeps_comments_reasons_and_other_entries(path):
    update_baseline(path, [NEW], [])
    assert read_baseline(path) == [HOOKS, NEW, SHOP]
    update_baseline(path, [], [NEW])
    assert path.read_text("utf-8") == TEXT
    stale = [BaselineFileEntry(one.code, one.harms[:1], one.reason, one.found_by) for one in (HOOKS, SHOP)]
    update_baseline(path, [], stale)
    assert [entry.harms for entry in read_baseline(path)] == [HOOKS.harms[1:], SHOP.harms[1:]]
    assert "since May" not in path.read_text("utf-8")
    update_baseline(path, [], [HOOKS])
    assert path.read_text("utf-8").startswith("# Ours.\n\n# The shop.\n[[accepted]]")


def test_a_write_that_fails_leaves_the_old_file_and_nothing_else(path, monkeypatch):
    def full(descriptor):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(ConfigError, match="No space left"):
        update_baseline(path, [NEW], [])
    assert path.read_text("utf-8") == TEXT
    assert list(path.parent.iterdir()) == [path]


def test_writers_at_the_same_time_lose_no_entry(path):
    entries = [BaselineFileEntry(f"tests:f{n}", NEW.harms, NEW.reason) for n in range(8)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda entry: update_baseline(path, [entry, NEW], []), entries))
    assert read_baseline(path) == [HOOKS, NEW, SHOP, *entries]


@pytest.mark.parametrize(
    "text", ["all", "all: TODO", "one row for each attempt", ": one row for each attempt", "all: ..........."]
)
def test_nothing_is_accepted_without_a_harm_and_a_reason(text):
    with pytest.raises(ConfigError, match="needs a harm, a colon, and a reason"):
        BaselineAcceptRequest.parse(text)


def test_a_short_sentence_in_japanese_is_a_reason():
    assert BaselineAcceptRequest.parse("all: 意図した動作").reason == "意図した動作"


def test_a_wish_names_whole_words():
    wish = BaselineAcceptRequest.parse("POST pay.example:8080/charges doubled: the bank drops copies: it says so")
    assert wish.reason == "the bank drops copies: it says so"
    assert wish.fits("call POST pay.example:8080/charges doubled by a crash")
    assert not wish.fits("call POST pay.example:8080/charges lost by a crash")
    assert not BaselineAcceptRequest.parse("orders: a reason that is long").fits("orders_paid lost by a crash")


def test_accepting_begins_the_file_also_for_code_without_a_harm(tmp_path):
    path = tmp_path / "baseline.toml"
    BaselineOptions.read(path, ["all: known before the check"], False).write(Report("pay", 1, 1, 0, (), 1, 0, True))
    assert read_baseline(path) == []
