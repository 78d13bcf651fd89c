"""Each function gets one recommendation. Code that follows it has no finding."""

import shlex

import pytest

from bothends.explorer import Finding, Report
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.programs import causes_of, endings

HEAD = """
import os, smtplib
def mail(to):
    with smtplib.SMTP("mail.test") as server:
        server.sendmail("shop@shop.test", [to], "Subject: news")
"""
TABLES = "create table pending (argument)"
MARKS_FIRST = """
def f():
    if sql("insert or ignore into unsent values (1) returning id"):
        for to in ("anna@shop.test", "bob@shop.test"):
            try:
                mail(to)
            except OSError:
                pass
"""
DELETES_LAST = """
def f():
    for (id,) in sql("delete from orders where id = 7 returning id"):
        os.remove(f"invoice-{id}")
"""
WITH_ROWS = """
def f():
    with transaction() as db:
        if db.execute("{claim} returning id").fetchall():
            db.executemany("insert into pending values (?)", {rows})
def send():
    for (argument,) in sql("select * from pending"):
        {call}(argument)
        sql("delete from pending where argument = ?", argument)
"""


def check(folder, code, *arguments):
    return causes_of(folder, HEAD + code, *arguments, tables="" if arguments else TABLES)


def test_mails_to_several_recipients_get_a_row_each(lite):
    assert len(check(lite, MARKS_FIRST)) > 1
    [recommendation] = lite.report["recommendations"]
    assert recommendation["findings"] == list(range(1, len(lite.report["findings"]) + 1))
    transaction, rows = recommendation["steps"]
    assert ("one transaction" in transaction, "Give each recipient a row" in rows) == (True, True)
    assert {finding["remedy"] for finding in lite.report["findings"]} == {rows}
    addresses = [("anna@shop.test",), ("bob@shop.test",)]
    fixed = WITH_ROWS.format(claim="insert or ignore into unsent values (1)", rows=addresses, call="mail")
    assert check(lite, fixed, "--then=app:send") == []


def test_a_file_is_never_to_be_deleted_before_the_commit(lite):
    lite.write("invoice-7", "7")
    assert len(check(lite, DELETES_LAST)) == 1
    assert endings(lite) == ["the file invoice-7 was not deleted"]
    assert lite.report["recommendations"][0]["steps"][-1].startswith("in place of file.delete (app.py:25), write a row")
    fixed = WITH_ROWS.format(claim="delete from orders where id = 7", rows=[("invoice-7",)], call="os.remove")
    assert check(lite, fixed, "--then=app:send") == []


def test_one_transaction_also_moves_the_task_that_it_would_put_before_the_commit(lite):
    code = """
def f():
    if sql("insert or ignore into unsent values (1) returning id"):
        sql("update stock set units = units - 1")
    outside.delay(7, "7")
"""
    assert check(lite, code) == ["other_transaction"]
    transaction, task = lite.report["recommendations"][0]["steps"]
    assert "the code currently commits 2 times" in transaction
    assert task.startswith("call outside.delay (app.py:26) after the commit, also where a retry")


def test_a_file_whose_deletion_is_the_mark_gets_another_mark(lite):
    lite.write("order-9", "9")
    code = """
def f():
    if os.path.exists("order-9"):
        with transaction() as db:
            db.execute("insert into pending values (9)")
            os.remove("order-9")
"""
    check(lite, code)
    _, mark, rows = lite.report["recommendations"][0]["steps"]
    assert ("insert into handled" in mark, rows.startswith("in place of file.delete")) == (True, True)


@pytest.mark.parametrize(
    ("between", "advice"), [("", "accept that"), ("    for to in waiting:\n", "Give each recipient a row")]
)
def test_a_repeated_mail_is_to_be_accepted_only_if_each_is_marked_at_once(lite, between, advice):
    code = f"""
def f():
    waiting = [to for to in (1, 2) if not sql("select 1 from unsent where id = ?", to)]
    for to in waiting:
        mail(f"{{to}}@shop.test")
{between}        sql("insert or ignore into unsent values (?)", to)
"""
    check(lite, code, "--baseline=baseline.toml", "--accept=send_mail doubled by a race: only one scheduler runs")
    last_step = lite.report["recommendations"][0]["steps"][-1]
    assert advice in last_step
    if not between:
        assert lite.check("app:f", *shlex.split(last_step.split("`")[1])) == []


def test_a_cause_that_is_uncertain_gets_no_recommendation():
    causes = (FindingCause.OTHER, FindingCause.RACE, FindingCause.ORDER)
    report = Report("case", 1, 1, 1, tuple(Finding(cause, "shop", (), None, (), ()) for cause in causes), 1, 0, True)
    assert report.recommendations == (("shop", (2,), (FindingCause.RACE.remedy,)),)
    assert "no recommendation for finding 1: the cause is uncertain" in str(report)
    assert "no recommendation for finding 3: apply the recommendation above first" in str(report)
