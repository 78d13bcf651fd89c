"""Rules of ``redact=`` on bodies, headers and texts."""

import json
import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bothends import ConfigError, Service
from bothends.core.display import shown
from bothends.core.redaction import BODY_MAX, HIDDEN, NO_RULES, Redactor

EMAIL = Redactor(["email"])
documents = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text('a"\\:,{]é \n'),
    lambda inner: st.lists(inner) | st.dictionaries(st.sampled_from(["email", "emails", ":", '"']), inner),
    max_leaves=12,
)


def expected(value: Any, hidden: bool = False) -> Any:
    if isinstance(value, dict):
        return {name: expected(one, hidden or name == "email") for name, one in value.items()}
    if isinstance(value, list):
        return [expected(one, hidden) for one in value]
    return HIDDEN if hidden and value is not None else value


@pytest.mark.slow
@given(documents)
def test_exactly_the_named_values_are_hidden_and_an_edit_keeps_them(document: Any) -> None:
    body = json.dumps([document, 1]).encode()
    assert json.loads(EMAIL.body(body)) == [expected(document), 1]
    assert EMAIL.restored(body, EMAIL.editable(body)[:-2] + b"2]") == body[:-2] + b"2]"


def test_layout_and_numbers_stay_and_spellings_of_a_name_do_not_matter() -> None:
    redactor = Redactor(["card_number", "to.name", re.compile(r"DE\d+")])
    body = b'{"n": 1.10,\n "c\\u0061rdNumber":4242, "name":"pay DE12", "to":{"name":"Ada"}}'
    assert redactor.body(body) == (
        b'{"n": 1.10,\n "c\\u0061rdNumber":"[redacted]", "name":"pay [redacted]", "to":{"name":"[redacted]"}}'
    )
    assert redactor.headers([("Card-Number", b"1"), ("x", b"\xffDE1")]) == [
        ["Card-Number", b"[redacted]"],
        ["x", b"\xff[redacted]"],
    ]


@pytest.mark.parametrize("body", [b'{"email": "ada', b"\xff", b"[" * 100_000, b'"%s"' % (b"a" * BODY_MAX)], ids=len)
def test_what_cannot_be_searched_is_hidden_whole(body: bytes) -> None:
    assert EMAIL.body(body) == HIDDEN.encode()
    assert EMAIL.restored(body, EMAIL.editable(body)) == NO_RULES.body(body) == body


def test_a_function_decides_and_hides_all_if_it_fails() -> None:
    redactor = Redactor([lambda path, text: {"a.card": text[-2:]}[path]])
    assert json.loads(redactor.body(b'{"a": {"card": 1234}, "b": "x"}')) == {
        "a": {"card": "34"},
        "b": "[redacted: a function of redact= raised KeyError]",
    }


def test_an_edit_may_drop_an_item_without_giving_its_value_to_the_next() -> None:
    assert EMAIL.restored(b'[{"email":"a"},{"email":"b"}]', b'[{"email":"[redacted 2]"}]') == b'[{"email":"b"}]'


@pytest.mark.parametrize("edited", [b'{"note":"[redacted 1]"}', b'{"email":"[redacted]"}', b'{"email":"[redacted 1]"'])
def test_an_edit_neither_reveals_a_value_nor_stores_a_placeholder(edited: bytes) -> None:
    with pytest.raises(ConfigError):
        EMAIL.restored(b'{"email":"a"}', edited)


def test_a_value_is_found_however_it_is_quoted() -> None:
    value = "zoë\n@x"
    hide = EMAIL.quoting(json.dumps({"email": value}).encode(), [])
    assert "zo" not in hide(f"{value} {value!r} {json.dumps(value)} {value.encode()!r}")


@pytest.mark.parametrize("value", ["o'hara@x", "zoë.hara@x", 'o"hara@x', "zoë o'hara\n@x"])
@pytest.mark.parametrize("escaped", [False, True])
def test_a_value_is_found_in_the_repr_of_its_body(value: str, escaped: bool) -> None:
    body = json.dumps({"email": value}, ensure_ascii=escaped)
    assert "hara" not in EMAIL.quoting(body.encode(), [])(f"{body} {body!r} {body.encode()!r}")


@pytest.mark.parametrize("rules", ["email", [1], [re.compile(b"x")], len])
def test_wrong_rules_are_refused_at_once(rules: Any) -> None:
    with pytest.raises(ConfigError, match="write redact="):
        Service("shop", redact=rules)


@pytest.mark.parametrize("before", [{"file": "a" * BODY_MAX}, {"email": [f"n{n}@x" for n in range(1000)]}], ids=["big", "many"])
def test_a_quoted_value_is_hidden_however_large_its_message_is(before: Any) -> None:
    assert EMAIL.quoting(json.dumps([before, {"email": "ada@x"}]).encode(), [])("no ada@x") == f"no {HIDDEN}"


def test_a_pattern_is_found_in_a_header_that_is_shown_as_base64() -> None:
    headers = [["a", shown(b"\xffDE12")], ["b", shown(b"\xff")], ["c", "base64:é DE1"]]
    assert Redactor([re.compile(r"DE\d+")]).headers(headers) == [["a", HIDDEN], headers[1], ["c", f"base64:é {HIDDEN}"]]


def task_call(*args, **more):
    return json.dumps({"task": "shop.tasks.greet", "args": args, "kwargs": {"n": 1}, **more}).encode()


def test_a_positional_argument_of_a_task_is_hidden_as_the_keyword_argument_would_be():
    redactor = Redactor(["email", "user.phone", lambda path, text: text[:1] if path == "kwargs.card" else text])
    names = ["nothing", "user", "empty", "email", "card", "name"]
    call = task_call(None, {"phone": "12345", "city": "Rome"}, [], ["a@b.c", {"to": "d@e.f"}], "4111", "Ada", arg_names=names)
    assert redactor.body(call) == task_call(
        None, {"phone": "[redacted]", "city": "Rome"}, [], ["[redacted]", {"to": "[redacted]"}], "4", "Ada", arg_names=names
    )
    assert redactor.quoting(call, [])("Ada has no a@b.c") == "Ada has no [redacted]"


def test_the_last_name_stands_for_all_further_arguments():
    call = task_call("Ada", "a@b.c", "d@e.f", arg_names=["name", "emails"])
    assert json.loads(Redactor(["emails"]).body(call))["args"] == ["Ada", "[redacted]", "[redacted]"]
    assert Redactor(["card"]).body(call) == call


def test_a_positional_argument_without_a_name_could_be_any_field():
    assert Redactor(["email"]).body(task_call("Ada", [1])) == task_call("[redacted]", ["[redacted]"])
    assert Redactor([re.compile("@")]).body(task_call("Ada")) == task_call("Ada")


def test_an_edit_cannot_move_a_hidden_argument_to_a_parameter_that_is_shown():
    redactor, names = Redactor(["email"]), ["name", "email"]
    call = task_call("Ada", "a@b.c", arg_names=names)
    assert redactor.restored(call, task_call("Eve", "[redacted 1]", arg_names=names)) == call.replace(b"Ada", b"Eve")
    for edited in (task_call("[redacted 1]", "", arg_names=names), task_call("Ada", "[redacted 1]", arg_names=names[::-1])):
        with pytest.raises(ConfigError, match="is not a placeholder for a value"):
            redactor.restored(call, edited)


CALL = {"task": "log_in", "args": ["ada", "s3cret"], "kwargs": {}, "arg_names": ["user", "password"]}


def test_a_call_hides_the_names_that_it_lists_without_any_rule() -> None:
    body = json.dumps(CALL | {"bothends_hidden": ["password"]}).encode()
    assert json.loads(NO_RULES.shown({"body": body})["body"])["args"] == ["ada", HIDDEN]
    editable = NO_RULES.editable(body)
    assert NO_RULES.restored(body, editable.replace(b"ada", b"eve")) == body.replace(b"ada", b"eve")
    with pytest.raises(ConfigError, match="leave it unchanged"):
        NO_RULES.restored(body, editable.replace(b'["password"]', b"[]"))
    with pytest.raises(ConfigError):  # as when `keys replace` gets a body that was copied from `dead show`
        NO_RULES.restored(b"", NO_RULES.body(body))


@pytest.mark.parametrize("names", ["password", [1], [f"name{n}" for n in range(101)]])
def test_a_call_with_an_unusable_list_hides_all_arguments(names: object) -> None:
    assert json.loads(NO_RULES.body(json.dumps(CALL | {"bothends_hidden": names}).encode()))["args"] == [HIDDEN, HIDDEN]
