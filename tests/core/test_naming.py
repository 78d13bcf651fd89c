"""What a message is called."""

import pytest

from bothends.core.message_names import NAME_MAX, cause_of_subtype, is_cause_of, message_name, name_from
from bothends.message import Message


@pytest.mark.parametrize("path", ["shop.tasks.mail", "my-app.0001_first.run", "laden.tasks.grüße", "a." + "b" * (NAME_MAX - 2)])
def test_a_call_is_named_after_its_task(path):
    assert message_name(Message("1", "shop", "django.task", subject=path)) == path


def test_the_subject_of_an_event_is_no_name():
    assert message_name(Message("1", "shop", "order.paid", subject="order.o17")) == "order.paid"
    assert message_name(None) == ""


@pytest.mark.parametrize(
    "subject",
    [None, "", "17", "a..b", "a.b\n", "a.\x1b[2J", "a.b\u202e", "<b>a.b</b>", "ann@example.org", "a." + "b" * NAME_MAX],
)
def test_only_a_dotted_path_names_a_task(subject):
    assert name_from("django.task", subject) == "django.task"


def test_a_fingerprint_tells_whether_it_is_of_one_task():
    shared = "0123456789abcdef"
    own = cause_of_subtype(shared, "a.b")
    assert len(own) == len(shared)
    assert (is_cause_of(own, "a.b"), is_cause_of(own, "a.c"), is_cause_of(shared, "a.b")) == (True, False, False)
    assert (cause_of_subtype(own, "a.b"), cause_of_subtype(shared, None), cause_of_subtype("", "a.b")) == (own, shared, "")


@pytest.mark.parametrize(
    ("task", "name"),
    [
        ("send_reminder", "send_reminder"),
        ("mail: sum-of <two>", "mail: sum-of <two>"),
        ("a\n\x1b[2J\u202e\ud800", r"a\n\x1b[2J\u202e\ud800"),
        ("ü" * (NAME_MAX + 1), "ü" * (NAME_MAX - 1) + "…"),
        ("", "celery.task"),
    ],
    ids=["plain", "markup", "unprintable", "long", "empty"],
)
def test_any_text_names_a_celery_task_in_printable_form(task, name):
    assert name_from("celery.task", task) == name_from("celery.task", name) == name
