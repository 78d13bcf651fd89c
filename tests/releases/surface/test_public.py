"""``public.txt`` names only what exists, and has every name that the pages and examples use."""

import functools
import inspect
import pkgutil
import re

import pytest

from tests.releases.listed import ROOT
from tests.releases.surface import public, python, recording

pytestmark = pytest.mark.slow

LISTED = public.listed()
_ADD = f"add it to {public.FILE} if it is meant to be public, or use another name"
_USUAL = {
    "bothends.Service": r"service",
    "bothends.Outbox": r"outbox",
    "bothends.Inbox": r"inbox",
    "bothends.Consumer": r"consumer",
    "bothends.Context": r"ctx",
    "bothends.Message": r"message",
    "bothends.explorer.Report": r"report",
    "bothends.explorer.Finding": r"finding",
}
"""What the pages call an object of each class, besides the variables that they make with it."""


def test_every_listed_name_exists():
    there = recording.found("listed")
    lines = [name for name in LISTED if not name.endswith("->")]
    lines += [python.joined(name, one) for name, members in LISTED.items() for one in members if one != public.MADE]
    assert [line for line in lines if f"python {line}" not in there] == []
    assert {name for name in there if "(" not in name} == {f"python {line}" for line in lines}, "the snapshot records the list"
    assert "python bothends.Service(name)" in there
    assert "call" not in there["python bothends.Consumer"], "programs do not call it, so its parameters may change"
    assert [name for name in there if name.startswith("python bothends.Consumer(")] == []


def unlisted_names(text):
    """Returns the modules and their names that ``text`` imports or spells out, and that are not on the list."""
    known = {*LISTED, *(python.joined(name, one) for name, members in LISTED.items() for one in members)}
    known |= {name.rsplit(".", up)[0] for name in LISTED for up in range(name.count(".") + 1)}
    without_tables = re.sub(r"```sql\n.*?```", "", text, flags=re.DOTALL)
    return {name for name in python.names_in(without_tables) - known if _is_code(name)}


def _is_code(name):
    """Tells code from a file such as ``bothends.toml`` and from a table. A member is found by ``unlisted_members``."""
    if name.startswith("bothends.django."):  # not all of it can be imported without a project
        return True
    return python.is_in_module(name)


@functools.cache
def _unlisted_by_class():
    found = {name: pkgutil.resolve_name(name) for name in LISTED if "->" not in name and not name.startswith("bothends.django")}
    return {name: {*python.members_of(one)} - {*LISTED[name]} for name, one in found.items() if inspect.isclass(one)}


def unlisted_members(text):
    """Returns the members that ``text`` uses on a listed class, or on an object whose name or assignment tells its class."""
    found, after_a_dot = set(), set(re.findall(r"\.(\w+)", text))
    for name, unlisted in _unlisted_by_class().items():
        if not unlisted & after_a_dot or not any(word in text for word in (name.rpartition(".")[2], _USUAL.get(name, name))):
            continue
        short = name.rpartition(".")[2]
        made = rf"(?:\b{short}|\.consumer)\(" if short == "Consumer" else rf"\b{short}\("
        holders = {short, _USUAL.get(name, short)}
        holders |= {*re.findall(rf"\b(\w+) = [\w.]*{made}", text), *re.findall(rf"{made}.*\) as (\w+)", text)}
        used = re.findall(rf"(?:(?<![\w\"'-])(?:{'|'.join(holders)})|{made}[^()]*\))\.(\w+)(?![\w.-]*[\"'])", text)
        found |= {f"{name}.{one}" for one in used if one in unlisted}
    return found


def test_the_pages_and_examples_use_only_listed_names():
    used = {
        str(file.relative_to(ROOT)): sorted(unlisted)
        for file, text in python.texts_of(ROOT).items()
        if (unlisted := unlisted_names(text) | unlisted_members(text))
    }
    assert used == {}, _ADD


@pytest.mark.parametrize(
    ("text", "unlisted"),
    [
        ("from bothends.core.retry import Retry", "bothends.core.retry.Retry"),
        ("from bothends import (\n    event,\n    runtime,\n)", "bothends.runtime"),
        ("Call `bothends.engine`.", "bothends.engine"),
        ("from bothends.django.conf import configured", "bothends.django.conf.configured"),
        ("See `Outbox.check_reply`.", "bothends.Outbox.check_reply"),
        ("shop.outbox.tell('poll')", "bothends.Outbox.tell"),
        ("stock = shop.consumer('stock')\nstock.former_names('')", "bothends.Consumer.former_names"),
        ("Retry(3).exhausted(1)", "bothends.Retry.exhausted"),
        ("from bothends import Service\nshop = Service('shop')\nshop.outbox.add(db, one)  # see bothends.toml", None),
    ],
)
def test_a_name_that_is_not_listed_is_found(text, unlisted):
    assert unlisted_names(text) | unlisted_members(text) == {unlisted} - {None}
