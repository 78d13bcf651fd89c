"""A report gives general advice for each cause, and says what the check has not seen."""

import pytest

from bothends.explorer import Finding, Report
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.remedies import FOR_FUNCTIONS
from tests.explorer.test_functions import SETTINGS
from tests.explorer.test_functions_compared import check, says

pytestmark = pytest.mark.slow

SHARED_HELPER = """
    import smtplib
    def mail(to):
        with smtplib.SMTP("mail.test") as server:
            server.sendmail("shop@shop.test", [to], "Subject: news")
    def f():
        if sql("insert or ignore into unsent values (1) returning id"):
            mail("anna@shop.test")
"""
WITH_OUTBOX = """
    def f():
        with engine.begin() as db:
            if db.exec_driver_sql("update orders set paid = true where id = 7 and not paid").rowcount:
                db.exec_driver_sql("insert into unsent values (7)")
    def send():
        if sql("select id from unsent"):
            other.delay(7)
            sql("delete from unsent")
"""


def test_the_advice_names_no_line_and_the_report_says_what_was_not_seen(lite):
    assert check(lite, SHARED_HELPER) == ["marked_early"]
    assert lite.report["recommendations"] == [
        {"consumer": "f", "findings": [1], "steps": [FOR_FUNCTIONS[FindingCause.MARKED_EARLY]]}
    ]
    assert says(lite, "not_tried", "other callers")


def test_a_passing_check_says_that_the_server_must_honour_the_key(lite):
    assert check(lite, "def f(): requests.post(PAY, headers=KEY).raise_for_status()") == []
    assert says(lite, "not_tried", "whether the other system honours the idempotency key of POST pay.example/charges")


def test_an_outbox_ends_the_finding_of_a_lost_task(lite):
    code = "def f():\n    if sql('update orders set paid = true where id = 7 and not paid returning id'): other.delay(7)"
    assert check(lite, code) == ["task_lost"]
    assert "let a periodic task make it" in lite.report["findings"][0]["remedy"]
    assert check(lite, WITH_OUTBOX, "--then=app:send") == []


def test_code_that_fails_some_steps_after_a_request_is_told_of_the_answer(lite):
    code = "def f():\n    requests.post(PAY)\n    sql('update orders set paid = true')\n    raise ValueError('no URL')"
    assert check(lite, code) == ["fails"]
    assert "--answer" in lite.report["could_not_check"][0]["remedy"]


def test_djangos_log_of_queries_is_in_no_story(lite):
    lite.write("settings.py", f"{SETTINGS}    DEBUG = True\n")
    lite.write("manage.py", 'import os; os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")')
    code = """
        from django.db import connection
        def f():
            connection.cursor().execute("update orders set cents = cents + %s", [1])
    """
    lite.write("app.py", code)
    assert lite.check("app:f") == ["no_mark"]
    assert "QUOTE" not in str(lite.report)


def test_each_remedy_is_given_once_and_an_uncertain_cause_gets_none():
    causes = (FindingCause.OTHER, FindingCause.RACE, FindingCause.ORDER, FindingCause.RACE)
    report = Report("case", 1, 1, 1, tuple(Finding(cause, "shop", (), None, (), ()) for cause in causes), 1, 0, True)
    assert report.recommendations == (("shop", (2, 3, 4), (FindingCause.RACE.remedy, FindingCause.ORDER.remedy)),)
    not_seen, *advice, _sandbox = str(report).split("\n\n")[-5:]
    assert not_seen.startswith("not seen: other callers of these lines, and whether a server honours an idempotency key")
    assert advice == [
        f"no recommendation for finding 1: {FindingCause.OTHER.remedy}",
        f"recommendation for findings 2, 4: {FindingCause.RACE.remedy}",
        f"recommendation for finding 3: {FindingCause.ORDER.remedy}",
    ]
