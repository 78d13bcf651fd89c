"""The values of single fields in the JSON of ``status``, ``dead show`` and ``trace``."""


def test_status_marks_a_topic_that_is_unavailable(bothends, shelf):
    shelf.held(1, "unavailable", topic="away")
    shelf.held(2, "retrying", topic="there")
    [outbox] = bothends.json("status")["outboxes"]
    assert [topic.get("unavailable") for topic in outbox["topics"]] == [True, None]


def test_dead_show_has_the_audit_log_of_the_dead_letter(bothends, shelf):
    number = str(shelf.letter("m1"))
    bothends("dead", "discard", number, "--yes", "--by", "anna", "--reason", "a test order")
    assert [act["by"] for act in bothends.json("dead", "show", number)["audit"]] == ["anna"]


def test_trace_says_where_it_found_each_entry(bothends, shelf):
    shelf.letter("m1")
    assert {entry["where"] for entry in bothends.json("trace", "m1")} == {"dead letter", "inbox"}
