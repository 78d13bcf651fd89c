"""What could not be checked is a result of its own: never a finding, and never green."""

import contextlib
import socket
import sqlite3
from datetime import timedelta
from xml.etree import ElementTree

import pytest

from bothends import Service
from bothends.cli.check import exit_status
from bothends.explorer import Finding, Report, explore, recorded, runs
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.documents import as_dict, as_junit
from bothends.explorer.findings.pages import as_page
from bothends.explorer.findings.reports import total
from bothends.explorer.findings.stories import FindingStoryLine
from bothends.explorer.pytest_plugin import survives_every_crash  # noqa: F401
from tests.explorer.planted import script
from tests.explorer.planted.events import ONE, STOCK, Paid
from tests.explorer.replaying import FAILED_STATEMENT, replay

pytestmark = pytest.mark.slow

TAKE = "update stock set units = units - 1"


class Mails:
    def send(self, order):
        pass


mails = recorded(Mails())


def tables(db):
    script(db, STOCK)


def served(handler):
    service = Service("shop")
    service.consumer("stock").handle(Paid)(handler)
    return service


def page_someone():
    """The guard refuses this before a socket exists."""
    with contextlib.suppress(OSError):
        socket.getaddrinfo("localhost", 9)


def pages_always(paid, ctx):
    page_someone()


def pages_after_an_error(paid, ctx):
    try:
        ctx.connection.execute(TAKE)
    except sqlite3.Error:
        page_someone()


def mails_and_pages_after_an_error(paid, ctx):
    mails.send(paid.order)
    pages_after_an_error(paid, ctx)


def test_it_looks_green_nowhere():
    report = explore(served(pages_always), [ONE], start=tables)
    assert (report.findings, [one.cause for one in report.unchecked]) == ((), [FindingCause.REAL_CALL])
    assert (report.ok, bool(report), exit_status([report])) == (False, False, 3)
    told = as_dict("shop", [report])
    assert (told["ok"], told["findings"], told["could_not_check"]) == (False, 0, 1)
    assert told["cases"][0]["could_not_check"][0]["cause"] == "real_call"
    suite = ElementTree.fromstring(as_junit("shop", [report]))
    assert (suite.get("errors"), suite.get("failures"), [one.tag for one in suite[0]]) == ("1", "0", ["error"])
    for text in (str(report), total("shop", [report]), as_page("shop", [report])):
        assert "shop: could not check" in text
        assert "0 findings" not in text


def test_pytest_has_a_message_of_its_own(survives_every_crash):  # noqa: F811
    with pytest.raises(pytest.fail.Exception, match=r"^could not check"):
        survives_every_crash(served(pages_always), [ONE], start=tables)


def test_a_run_that_meets_a_refusal_gives_no_finding():
    """Each of the two statements fails once. Both runs end wrong, and the second meets a refusal that is known by then."""

    def twice(paid, ctx):
        for _ in range(2):
            pages_after_an_error(paid, ctx)

    report = replay(FAILED_STATEMENT, served(twice), [ONE], start=tables)
    assert (report.findings, report.failed) == ((), 0), str(report)
    (reason,) = report.unchecked
    assert [fault for fault, _ in reason.faults] == [FAILED_STATEMENT[1]]
    assert [line.kind for line in reason.story[-2:]] == ["fault", "step"]


def test_findings_of_other_runs_are_kept_and_decide_the_exit_status():
    report = explore(served(mails_and_pages_after_an_error), [ONE], start=tables)
    assert [one.cause for one in report.findings] == [FindingCause.CALL_WITHOUT_KEY], str(report)
    assert [one.cause for one in report.unchecked] == [FindingCause.REAL_CALL]
    assert exit_status([report]) == 1
    assert total("shop", [report]).startswith("shop: 1 finding in 1 case, could not check 1 of 1 case, ")
    assert [one.tag for one in ElementTree.fromstring(as_junit("shop", [report]))[0]] == ["failure", "error"]


@pytest.mark.parametrize(("delay", "said"), [(timedelta(minutes=5), "with delay="), (None, "trigger each other")], ids=str)
def test_an_endless_chain_says_what_it_is_made_of(delay, said, monkeypatch):
    def again(paid, ctx):
        ctx.emit(paid, delay=delay)

    monkeypatch.setattr(runs, "ROUNDS_MAX", 20)
    report = explore(served(again), [ONE], start=tables)
    (reason,) = report.unchecked
    assert (reason.cause, report.findings) == (FindingCause.NO_END, ())
    assert said in reason.ending[0]


def test_only_a_cause_that_needs_a_worker_speaks_of_a_handler():
    assert [cause for cause in FindingCause if "handler" in cause.meaning] == [FindingCause.ENDED_TRANSACTION]


def test_the_page_sets_code_as_code_and_text_as_text():
    text = "write `<b>x</b>`"
    one = Finding(FindingCause.KEY_REUSED, "shop", (), None, (FindingStoryLine("shop", text),), (text,), advice=text)
    page = as_page("shop", [Report("case", 1, 1, 1, (one,), 1, 0, True, (text,), unchecked=(one,))])
    assert ("`" in page, "<b>" in page) == (False, False)
    assert page.count("write <code>&lt;b&gt;x&lt;/b&gt;</code>") == 3


def test_the_page_has_the_whole_of_a_long_step():
    text = f"update orders set {'cents = 1, ' * 20}paid = true"
    one = Finding(FindingCause.NO_MARK, "shop", (), None, (FindingStoryLine("shop", text),), ())
    assert text in as_page("shop", [Report("case", 1, 1, 1, (one,), 1, 0, True)])


def test_a_table_with_too_many_rows_could_not_be_checked():
    def many(db):
        db.execute("create table large (n)")
        db.executemany("insert into large values (?)", [(n,) for n in range(10_001)])

    report = explore(served(pages_after_an_error), [ONE], start=many)
    (reason,) = report.unchecked
    assert (report.name, report.findings) == ("shop", ())
    assert (reason.cause, reason.ending) == (FindingCause.TOO_MANY_ROWS, ("large has more than 10,000 rows",))
