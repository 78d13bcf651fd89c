"""What a report says: a short story with the fault, one harm for a row, and the words of the code that is checked."""

import json
import re

import pytest

from bothends.explorer.functions.web import CheckedAppHttpResponse
from bothends.explorer.world.outside import shown
from tests.explorer.programs import causes_of

pytestmark = pytest.mark.slow

LONG = """
    def f():
        with transaction() as db:
            for n in range(25):
                db.execute(f"insert or ignore into unsent values ({n})")
            outside.put_state(str(uuid.uuid4()))
"""
FORM = """
    from flask import Flask, abort, flash, redirect, request
    f = Flask(__name__)
    f.secret_key = "test"

    @f.post("/join")
    def join():
        if not (request.is_secure and request.referrer.startswith(request.host_url)):
            abort(400, "The referrer does not match.")
        try:
            sql("insert or ignore into unsent values (7)")
        except sqlite3.Error:
            ON_ERROR
        return ANSWER
"""


def printed(folder, *arguments):
    return folder.run("bothends", "check", "app:f", *arguments).stdout


def story_in(text):
    return text.split("\n\n")[2].splitlines()


def test_a_long_story_keeps_its_fault_and_its_harm_and_an_option_prints_all(lite):
    assert causes_of(lite, LONG, "--budget=25") == ["call_with_new_key"]
    whole = lite.report["findings"][0]["story"]
    short = story_in(printed(lite, "--budget=25"))
    assert len(short) <= 15 < 50 < len(whole) == len(story_in(printed(lite, "--budget=25", "--full-story")))
    assert [sum(text in line for line in short) for text in ("✗", "calls outside.put_state", "--full-story")] == [1, 2, 1]
    assert (
        "25 of 29 fault points change unsent; if it is an index, a cache or a log, add --ignore unsent" in lite.report["notes"]
    )


def test_a_folder_with_most_boundaries_gets_a_hint_that_works(lite):
    (lite.path / "var/index").mkdir(parents=True)
    code = """
        def f():
            sql("update orders set paid = true")
            for n in range(25):
                open(f"var/index/{n}", "w").close()
    """
    causes_of(lite, code, "--budget=3")
    [hint] = [note for note in lite.report["notes"] if "--ignore" in note]
    assert hint.endswith("--ignore var/index")
    assert (causes_of(lite, code, *hint.split()[-2:]), lite.report["boundaries"]) == ([], 4)


@pytest.mark.parametrize(
    ("on_error", "answer", "causes"),
    [
        ("return '<p>Please try again.</p>'", "redirect('/welcome')", []),
        ("return redirect('/join')", "redirect('/welcome')", []),
        ("flash('Please try again.')", "redirect('/welcome')", []),
        ("return {'ok': False}", "{'ok': True, 'id': uuid.uuid4()}", []),
        ("return '<p>Please try again.</p><h1>Join</h1>'", "'<h1>Join</h1>'", []),
        ("pass", "{'ok': True, 'id': uuid.uuid4()}", ["swallowed"]),
        ("return {'id': None}, 201", "{'id': 7}, 201", ["swallowed"]),
    ],
    ids=["a page", "another redirect", "a flashed message", "other JSON", "an alert", "the usual answer", "created"],
)
def test_an_error_is_swallowed_only_if_the_answer_is_the_usual_one(lite, on_error, answer, causes):
    assert causes_of(lite, FORM.replace("ON_ERROR", on_error).replace("ANSWER", answer), "--call=POST /join") == causes
    assert any("treated as a refusal" in note for note in lite.report["notes"]) == (not causes)


def test_a_refusal_shows_the_text_of_its_page(lite):
    code = FORM.replace("ON_ERROR", "raise").replace("ANSWER", "''")
    assert causes_of(lite, code, "--call=POST /join Referer:https://other.test/") == ["fails"]
    assert lite.report["could_not_check"][0]["in_the_end"] == ["refused: status 400 Bad Request The referrer does not match."]


def test_a_page_is_shown_from_its_alert_on_and_without_its_secrets():
    page = b"<nav>Home</nav><p class='alert'>Expired.</p><h1>Join</h1><th>password</th><td>hunter2</td> <b>token</b>: abc"
    assert shown("", CheckedAppHttpResponse(body=page).text()) == "Expired. Join password: *** token: ***"


@pytest.mark.parametrize(("call", "sender"), [("--call=POST /join", "client"), ("--call=", "caller")], ids=["view", "function"])
def test_a_view_or_a_function_is_told_nothing_of_messages(lite, call, sender):
    view = "from flask import Flask\napp = Flask(__name__)\n@app.post('/join')\n" * (sender == "client")
    assert causes_of(lite, view + 'def f(): return sql("update stock set units = units - 1") or ""', call) == ["no_mark"]
    [finding] = lite.report["findings"]
    assert sender in [line["actor"] for line in finding["story"]]
    assert not re.search("message|acknowledg|deliver|worker", json.dumps([finding[k] for k in ("story", "meaning", "remedy")]))


def test_a_logged_error_has_its_place_and_no_placeholder(lite):
    code = """
        import logging
        def f():
            logging.getLogger("shop").error("%s: %d%% of %d", "hunter2", 7, 4111111111111111)
            sql("update orders set paid = true")
    """
    causes_of(lite, code, "--budget=3")
    assert "without faults, the code logs an error: ‹str›: 7% of ‹int› at app.py:20" in lite.report["notes"]


def test_the_columns_of_a_row_are_one_harm_which_old_and_new_baselines_accept(lite):
    code = 'def f(): sql("update orders set cents = cents + 1, paid = not paid where id = 7")'
    assert causes_of(lite, code) == ["no_mark"]
    assert lite.report["findings"][0]["harms"] == ["orders.* lost by a repeat"]
    old = '["orders.cents different by a repeat", "orders.paid lost by a repeat"]'
    lite.write("old.toml", f'[[accepted]]\ncode = "app:f"\nreason = "as a release wrote it"\nharms = {old}\n')
    assert (lite.check("app:f", "--baseline=old.toml"), lite.report["stale"]) == ([], [])
    assert lite.check("app:f", "--baseline=new.toml", "--accept=orders.* lost: each call counts") == []
    assert (lite.check("app:f", "--baseline=new.toml"), lite.report["stale"]) == ([], [])
    assert lite.report["accepted"][0]["harms"] == ["orders.* lost by a repeat"]


@pytest.mark.parametrize(("name", "causes"), [("'bob'", ["before_commit"]), ("'anna'", [])])
def test_a_task_is_early_if_its_argument_is_only_stored_after_it(lite, name, causes):
    code = f"""
        def f():
            sql("update users set seen = 1 where name = 'anna'")
            outside.delay({name}, "key")
            sql("insert or ignore into users (name) values ('bob')")
    """
    tables = "create table users (name primary key, seen); insert into users values ('anna', 0)"
    assert causes_of(lite, code, tables=tables) == causes
