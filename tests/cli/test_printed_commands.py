"""A printed command works when it is pasted into a shell, whatever users' text it holds."""

import shlex
from dataclasses import dataclass

import pytest

from bothends import ConfigError, ReplyTimeout, Service, command
from bothends.cli.commands import build
from bothends.cli.output import copyable
from bothends.core.command_texts import SuggestedCliCommand, code_apart, rewritten, what_and_fix
from bothends.engine.repairs.redrive import decision
from bothends.testing import Harness
from bothends.web.formats import sentence

ODD = ["a b", "it's", "$(true); `true`", "-x", "300 s", "a=b"]


@command("price.quote")
@dataclass
class Quote:
    sku: str


def test_each_verb_is_known_in_a_text():
    cli = build()
    verbs = {one.callback.__name__ for one in cli.registered_commands} | {one.name for one in cli.registered_groups}
    unknown = {verb for verb in verbs if rewritten(f"`bothends {verb}`", lambda _: SuggestedCliCommand("found", ())) != "found"}
    assert unknown == {"init", "demo"}, "these make projects of their own; add any other to _VERBS in core/command_texts.py"


def test_the_command_for_a_request_without_a_reply_has_its_id_as_one_argument():
    shop = Service("shop", replies="shop.replies")
    with Harness(shop):
        for id in ODD:
            with pytest.raises(ReplyTimeout) as caught:
                shop.ask(Quote("brie"), reply=Quote, timeout_s=1, id=id)
            printed = code_apart(copyable(str(caught.value), "my shop"))[-2]
            options = ["--app", "my shop"]
            assert shlex.split(printed)[3:] == ([*options, "--", id] if id == "-x" else [id, *options])


@pytest.mark.parametrize("id", ODD)
def test_a_page_shows_a_command_whole(id):
    line = shlex.join(["bothends", "outbox", "resend", "--id", id])
    assert sentence(f"after 7200 s run `{line}`") == ["After 2\xa0h run ", line, ""]


@pytest.mark.parametrize("key", ODD)
def test_an_error_is_not_split_inside_a_value(key):
    assert what_and_fix(f"no key {key!r} waits; see the consumer's keys") == (
        f"no key {key!r} waits",
        "see the consumer's keys",
    )


@pytest.mark.parametrize("name", ODD)
def test_a_decision_names_any_effect(name):
    assert decision(f"{name}=repeat").name == decision(f'{name}=done:"a=repeat"').name == name


def test_a_decision_whose_result_is_nested_too_deeply_is_refused():
    with pytest.raises(ConfigError, match="is not JSON"):
        decision("charge=done:" + "[" * 100_000 + "]" * 100_000)
