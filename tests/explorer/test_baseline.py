"""The way from a red check to a green one, and that nothing hides behind what is accepted or intended."""

import contextlib
import json
import sqlite3
import uuid
from datetime import datetime

import pytest

from bothends import Context, Service
from bothends.errors import ConfigError
from bothends.explorer import explore, recorded
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.documents import as_dict, as_junit
from bothends.explorer.findings.pages import as_page
from tests.explorer.planted.events import ONE, STOCK, Paid

pytestmark = pytest.mark.slow

TABLES = """
create table deliveries (body);
create table items (name);
create table tags (name);
create table users (name primary key, welcomed default 0, pings default 0, seen);
insert into users (name) values ('anna');
"""
LOG = "insert into deliveries values ('anna')"
ITEM = "insert into items values ('tea')"
TAG = "insert into tags values ('green')"
WELCOME = "update users set welcomed = 1 where not welcomed returning name"
PING = "update users set pings = pings + 1"
ALL = ["all: known when we began"]


class Outside:
    def mail(self, to): ...

    def delay(self, id): ...


outside = recorded(Outside())


def sql(*statements):
    """Runs the statements in one transaction, and returns the rows of the last one."""
    with contextlib.closing(sqlite3.connect("shop.db")) as db, db:
        return [db.execute(one).fetchall() for one in statements][-1]


@pytest.fixture(autouse=True)
def shop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with contextlib.closing(sqlite3.connect("shop.db")) as db:
        db.executescript(TABLES)


@pytest.fixture
def file(tmp_path):
    return tmp_path / "baseline.toml"


def check(*steps, **options):
    """Checks a function that takes these steps. All such functions have one name, as the versions of one function do."""

    def view():
        for step in steps:
            step() if callable(step) else sql(*step)

    return explore(view, modules=[__name__], **options)


def harms(report):
    return [harm for finding in report.findings for harm in finding.harms]


def causes(report):
    return [finding.cause for finding in report.findings]


def welcome_once():
    if sql(WELCOME):
        outside.mail("anna")


def welcome_quietly():
    with contextlib.suppress(ConnectionError):
        welcome_once()


def ping_from_a_stale_value():
    ((pings,),) = sql("select pings from users")
    sql(f"update users set pings = {pings + 1}")


def item_and_task():
    outside.delay(sql(ITEM, "select count(*) from items")[0][0])


def stuck_on_a_copy():
    sql("insert into users (name) values ('bo')")
    outside.mail("bo")


# Harms


def test_one_mistake_is_one_finding_and_a_retry_counts_as_a_repeat():
    report = check([LOG], [WELCOME])
    assert len(report.findings) == 1
    assert harms(report) == ["deliveries doubled by a repeat"]
    assert "harm: deliveries doubled by a repeat" in str(report)


def test_a_harmless_story_does_not_take_the_place_of_a_lost_change():
    def pay():
        if sql(WELCOME):
            sql(ITEM)

    report = check([LOG], pay)
    assert any("items: missing (name='tea')" in finding.ending for finding in report.findings), str(report)
    assert harms(report)[0] == "items lost by a crash"


def test_a_log_row_does_not_decide_the_cause_of_a_lost_mail():
    first, second = check([LOG], welcome_once).findings
    assert (first.cause, first.harms[0]) == (FindingCause.MARKED_EARLY, "call outside.mail lost by a crash")
    assert second.harms == ("deliveries doubled by a repeat",)


def test_two_harms_with_one_cause_have_a_story_each():
    def quietly(statement):
        with contextlib.suppress(sqlite3.Error):
            sql(statement)

    report = check(
        lambda: quietly("insert into items select 'tea' where not exists (select 1 from items)"),
        lambda: quietly("update users set welcomed = 1"),
    )
    assert causes(report) == [FindingCause.SWALLOWED] * 2, str(report)
    assert sorted(harms(report)) == ["items lost by a swallowed error", "users.welcomed lost by a swallowed error"]


def test_findings_are_sorted_by_harm():
    def mail_until_noted():
        if not sql("select 1 from tags"):
            outside.mail("bo")
            sql("insert into tags select 'sent' where not exists (select 1 from tags)")

    def welcome():
        if sql(WELCOME):
            sql(ITEM)

    report = check(welcome, mail_until_noted)
    worst = [finding.harms[0].partition(" by ")[0] for finding in report.findings]
    assert (worst[0], worst[-1]) == ("call outside.mail doubled", "items lost"), str(report)


# The baseline


def test_an_accepted_log_row_hides_no_lost_mail_in_the_same_run(file):
    report = check([LOG], welcome_once, baseline=file, accept=["deliveries doubled: one row for each attempt"])
    assert harms(report) == ["call outside.mail lost by a crash", "call outside.mail lost by an error"], str(report)
    assert not any("deliveries" in line for finding in report.findings for line in finding.ending)
    assert [entry.harms for entry in report.accepted] == [("deliveries doubled by a repeat",)]
    assert check([LOG], welcome_once, baseline=file).findings == report.findings


@pytest.mark.parametrize(
    ("fixed", "reverted", "harm"),
    [
        ([[ITEM, TAG]], [[ITEM], [TAG]], "tags left undone by a crash"),
        ([[LOG], [ITEM, TAG], [PING]], [[LOG], [ITEM], [TAG], [PING]], "tags, users left undone by a crash"),
        ([[PING]], [ping_from_a_stale_value], "users.pings lost by a race"),
        ([[LOG], [PING]], [[LOG], ping_from_a_stale_value], "users.pings lost by a race"),
        ([welcome_once], [welcome_quietly], "call outside.mail lost by a swallowed error"),
    ],
    ids=["one transaction", "one of three transactions", "counter", "counter and log", "except"],
)
def test_a_baseline_of_fixed_code_is_green_and_red_without_the_fix(file, fixed, reverted, harm):
    assert check(*fixed, baseline=file, accept=ALL).ok
    again = check(*fixed, baseline=file, seed=5)
    assert (again.ok, again.stale) == (True, ()), str(again)
    assert harm in harms(check(*reverted, baseline=file))


def test_a_baseline_survives_new_columns_other_rows_and_other_statements(file):
    assert check([LOG], [PING], baseline=file, accept=ALL).ok
    sql("alter table deliveries add column size default 3", "alter table users add column mail", "update users set pings = 41")
    sql("insert into deliveries (body) values ('earlier')")
    report = check(["select 1 from items"], ["insert into deliveries values ('bo', 2)"], [PING], baseline=file)
    assert (report.ok, report.stale) == (True, ()), str(report)


def send(to):
    outside.mail(to)


def mail_staff():
    if sql("update users set seen = 1 where seen is null returning name"):
        send("staff")


def mail_customer():
    if sql(WELCOME):
        send("anna")


def note_attempt():
    sql(LOG)


def note_attempt_and_refund():
    with contextlib.closing(sqlite3.connect("shop.db")) as db, db:
        db.execute(LOG)
        db.execute("insert into deliveries values ('refund')")


@pytest.mark.parametrize(
    ("before", "after", "harm"),
    [
        ([mail_staff], [mail_staff, mail_customer], "call outside.mail lost by a crash in 2 places"),
        ([mail_staff], [mail_customer, mail_staff], "call outside.mail lost by a crash in 2 places"),
        ([note_attempt], [note_attempt_and_refund], "deliveries doubled by a repeat in 2 places"),
    ],
    ids=["later mail", "earlier mail", "row"],
)
def test_a_harm_that_is_accepted_in_one_place_is_new_in_a_second(file, before, after, harm):
    assert check(*before, baseline=file, accept=ALL).ok
    assert harm in harms(check(*after, baseline=file))
    assert check(*after, baseline=file, accept=ALL).ok
    assert harm in [one for entry in check(*before, baseline=file).stale for one in entry.harms]


def test_the_branches_that_two_calls_take_are_two_places(file):
    def receive(kind):
        mail_staff() if kind == "staff" else mail_customer()

    assert explore(receive, ["staff"], baseline=file, accept=ALL).ok
    assert "call outside.mail lost by a crash in 2 places" in harms(explore(receive, ["staff", "customer"], baseline=file))


def test_further_rows_calls_and_safe_writes_are_no_further_places(file):
    def receive(text):
        for (name,) in sql("select name from users"):
            sql(f"insert into deliveries values ('{name} {text}')")

    def note_attempt_and_one_mark():
        with contextlib.closing(sqlite3.connect("shop.db")) as db, db:
            db.execute(LOG)
            db.execute("insert into deliveries select 'seen' where not exists (select 1 from deliveries where body = 'seen')")

    sql("insert into users (name) values ('bo')")
    report = explore(receive, ["a", "b"], baseline=file, accept=ALL)
    assert not [harm for entry in report.accepted for harm in entry.harms if "places" in harm]
    assert harms(check(note_attempt_and_one_mark)) == ["deliveries doubled by a repeat"]


def test_a_call_that_is_accepted_as_stuck_hides_no_lost_mail(file):
    report = check(stuck_on_a_copy, baseline=file, accept=["the work stuck: a second sign-up gets an error"])
    assert "call outside.mail lost by a crash" in harms(report), str(report)


def sign_up_with_a_gift(*, asks_first):
    if asks_first and sql("select 1 from users where name = 'bo'"):
        raise ValueError("that name is taken")
    outside.mail("bo")
    sql("insert into users (name) values ('bo')")


def test_a_repeat_that_is_accepted_as_stuck_hides_nothing_that_it_does_first(file):
    assert check(lambda: sign_up_with_a_gift(asks_first=True), baseline=file, accept=ALL).ok
    report = check(lambda: sign_up_with_a_gift(asks_first=False), baseline=file)
    assert harms(report) == ["call outside.mail doubled by a repeat"], str(report)
    assert any("outside.mail" in line for line in report.findings[0].ending)


def test_a_race_that_is_accepted_as_stuck_hides_nothing_that_it_does_first(file):
    accept = ["the work stuck: a second sign-up gets an error"]
    report = check(lambda: sign_up_with_a_gift(asks_first=True), baseline=file, accept=accept)
    assert "call outside.mail doubled by a race" in harms(report), str(report)


def test_a_second_fault_is_tried_after_an_accepted_one(file):
    def give_up_at_the_third_attempt():
        if len(sql("select 1 from deliveries")) < 3:
            sql(WELCOME)

    assert check([LOG], give_up_at_the_third_attempt, baseline=file, accept=ALL).ok
    report = check([LOG], give_up_at_the_third_attempt, baseline=file, depth=2)
    assert harms(report) == ["users.welcomed lost by two faults"], str(report)


def test_an_entry_is_stale_only_after_a_complete_search_by_its_own_check(file):
    check([LOG], baseline=file, accept=ALL)
    text = file.read_text()
    assert check([WELCOME], baseline=file, budget=4, prune=True).stale == ()
    assert check([WELCOME], baseline=file, name="another test", prune=True).stale == ()
    assert check(["select 1 from nowhere"], baseline=file, prune=True).stale == ()
    assert explore(welcome_once, baseline=file, prune=True).stale == ()
    report = check([WELCOME], baseline=file)
    assert report.ok
    assert "stale: deliveries doubled by a repeat" in str(report)
    assert file.read_text() == text
    assert check([WELCOME], baseline=file, prune=True).stale == ()
    assert "deliveries" not in file.read_text()


def test_what_could_not_be_checked_and_an_invariant_cannot_be_accepted(file):
    assert check(["select 1 from nowhere"], baseline=file, accept=ALL).unchecked
    assert not file.exists()
    report = check([LOG], baseline=file, accept=ALL, invariant=lambda: len(sql("select 1 from deliveries")) == 1)
    assert harms(report) == ["the invariant broken by a repeat"]


def test_accepted_and_stale_entries_are_in_every_format(file):
    check([LOG, PING], baseline=file, accept=["all: <b>known</b> when we began"])
    report = check([LOG], baseline=file)
    assert "0 findings, 1 accepted (" in str(report)
    document = json.loads(json.dumps(as_dict("shop", [report])))
    assert (document["ok"], document["accepted"], document["stale"]) == (True, 1, 1)
    assert document["cases"][0]["accepted"][0]["harms"] == ["deliveries doubled by a repeat"]
    assert document["cases"][0]["stale"][0]["harms"] == ["users.pings different by a repeat"]
    for text in (as_junit("shop", [report]), as_page("shop", [report])):
        assert "accepted: deliveries doubled by a repeat (&lt;b&gt;known" in text
        assert "stale: users.pings different by a repeat" in text


def test_the_findings_of_a_handler_are_accepted_for_its_consumer(file):
    def explored(name, **options):
        service = Service("shop")

        @service.consumer(name, inbox=False).handle(Paid)
        def take(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
            ctx.connection.execute("update stock set units = units - ?", [paid.units])

        return explore(service, [ONE], start=lambda db: db.executescript(STOCK) and None, baseline=file, **options)

    assert explored("stock", accept=ALL).ok
    assert 'code = "shop.stock"' in file.read_text()
    assert not explored("other").ok


def test_options_that_cannot_work_are_refused(file):
    with pytest.raises(ConfigError, match="need a baseline"):
        check([LOG], accept=ALL)
    with pytest.raises(ConfigError, match="there is no baseline"):
        check([LOG], baseline=file)
    with pytest.raises(ConfigError, match="only applies to a function"):
        explore(Service("shop"), repeat_is_new=True)
    assert "no harm begins with 'delivery'" in str(check([LOG], baseline=file, accept=["delivery: one row for each attempt"]))


# A repeat is a new request


def stamp_a_second_visit():
    sql(f"update users set seen = '{datetime.now()} {uuid.uuid4()}' where pings > 0", PING)


@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize(
    "steps",
    [[[ITEM, TAG]], [[PING]], [[LOG], [WELCOME]], [stamp_a_second_visit], [lambda: outside.mail("anna")]],
    ids=["items", "counter", "log", "time", "call"],
)
def test_whole_requests_may_repeat(steps, depth):
    report = check(*steps, repeat_is_new=True, depth=depth)
    assert (report.ok, report.complete) == (True, True), str(report)


def retry_by_itself():
    try:
        outside.mail("anna")
    except TimeoutError:
        outside.mail("anna")


@pytest.mark.parametrize(
    ("steps", "cause", "harm"),
    [
        ([[ITEM], [TAG]], FindingCause.HALF_DONE, "tags left undone by a crash"),
        ([[ITEM], [ITEM]], FindingCause.HALF_DONE, "items left undone by a crash"),
        ([item_and_task], FindingCause.HALF_DONE, "call outside.delay left undone by a crash"),
        ([[LOG], welcome_once], FindingCause.MARKED_EARLY, "call outside.mail lost by a crash"),
        ([ping_from_a_stale_value], FindingCause.RACE, "users.pings lost by a race"),
        ([retry_by_itself], FindingCause.CALL_WITHOUT_KEY, "call outside.mail doubled by a swallowed error"),
    ],
    ids=["two commits", "one table", "task", "mark", "race", "one request"],
)
def test_lost_work_and_races_are_found_among_new_requests(steps, cause, harm):
    report = check(*steps, repeat_is_new=True)
    assert causes(report) == [cause], str(report)
    assert harm in harms(report)


def test_a_swallowed_error_is_found_among_new_requests():
    def mail_quietly():
        with contextlib.suppress(ConnectionError):
            outside.mail("anna")

    assert "call outside.mail lost by a swallowed error" in harms(check([ITEM], mail_quietly, repeat_is_new=True))


# The command and pytest

HOOKS = """
    import sqlite3, contextlib

    def receive(id):
        with contextlib.closing(sqlite3.connect("shop.db")) as db, db:
            db.execute("update stock set units = units + 1 where id = ?", [id])
"""
TESTS = """
    import pytest
    from hooks import receive

    pytest_plugins = ["bothends.explorer.pytest_plugin"]
    pytestmark = pytest.mark.explore(baseline="baseline.toml")

    @pytest.mark.explore(seed=2)
    def test_accepted(survives_every_crash):
        assert survives_every_crash(receive, [1]).accepted
        assert not survives_every_crash(receive, [404]).stale

    @pytest.mark.explore(repeat_is_new=True, baseline=None)
    def test_new(survives_every_crash):
        survives_every_crash(receive, [1])
"""


def test_the_command_and_the_fixture_share_a_baseline(lite, file):
    lite.write("hooks.py", HOOKS)
    lite.write("test_hooks.py", TESTS)
    lite.write("conftest.py", 'pytest_plugins = ["bothends.explorer.pytest_plugin"]')
    assert lite.check("hooks:receive", "--call", "1", "--repeat-is-new") == []
    done = lite.run("pytest", "-q", "-p", "no:cacheprovider", "--bothends-accept", "stock.units: each call counts")
    assert done.returncode == 0, done.stdout
    assert 'found_by = "test_hooks.py::test_accepted"' in file.read_text()
    assert lite.check("hooks:receive", "--call", "2", "--baseline", "baseline.toml", "--prune") == []
    assert lite.report["accepted"][0]["reason"] == "each call counts"
