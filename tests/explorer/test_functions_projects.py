"""What grown projects do, and small programs do not: late imports, development settings, many tables, periodic tasks."""

import pytest

from bothends.explorer.databases.postgresql import kept
from bothends.explorer.databases.postgresql.database import tables
from bothends.explorer.databases.saved_states import CheckerStateSnapshot
from bothends.stores.steps import SqlResult
from tests.explorer.test_functions import PAY, TWIN, VIEWS, project  # noqa: F401
from tests.explorer.test_mail import port  # noqa: F401

pytestmark = pytest.mark.slow

SHOP = """
    import sqlite3
    from contextlib import closing

    def sql(statement):
        with closing(sqlite3.connect("shop.db")) as db, db:
            return db.execute(statement).fetchall()
"""


@pytest.mark.parametrize(
    ("registry", "registers", "rule"),
    [
        ("[]", "RULES.append(pay)", "RULES[-1]"),
        ("{}", "RULES['pay'] = pay", "RULES['pay']"),
        ("None", "rules.RULES = pay", "RULES"),
    ],
    ids=["list", "dict", "global"],
)
def test_what_a_late_import_registers_outlasts_a_crash(lite, registry, registers, rule):
    lite.write("shop.py", SHOP)
    lite.write("rules.py", f"RULES = {registry}")
    paying = "def pay(): sql('update orders set paid = true')"
    lite.write("paying.py", f"import rules\nfrom rules import RULES\nfrom shop import sql\n{paying}\n{registers}")
    lite.write("app.py", f"import rules, shop\ndef f(): shop.sql('select 1 from stock'); import paying; rules.{rule}()")
    assert lite.check("app:f") == [], lite.report


def test_a_late_import_does_not_keep_what_the_run_has_put_beside_it(lite):
    lite.write("shop.py", SHOP + "\n    SEEN = []")
    lite.write("late.py", "import shop\nshop.SEEN.append('import')")
    code = """
        from shop import SEEN, sql

        def f():
            sql("select 1 from stock")
            SEEN.append("call")
            import late
            assert SEEN.count("import") == 1
            if SEEN.count("call") == 1:
                sql("update stock set units = units + 1")
    """
    lite.write("app.py", code)
    assert "memory" in lite.check("app:f"), lite.report


def test_a_call_that_fails_halfway_without_a_fault_is_noted(lite):
    lite.write("shop.py", SHOP)
    code = """
        from shop import sql

        def f():
            if not sql("select paid from orders where id = 7")[0][0]:
                sql("update orders set paid = true")
                raise KeyError("title")
    """
    lite.write("app.py", code)
    lite.check("app:f")
    note = "without faults, call #1 raises KeyError: 'title'; the call is retried, and what the retry skips is not checked"
    assert note in lite.report["notes"]


@pytest.mark.parametrize("folder", ["sqlite"], indirect=True)
def test_django_s_page_for_errors_adds_no_statements(project):  # noqa: F811
    project.write("settings.py", (project.path / "settings.py").read_text() + "DEBUG = True")
    project.write(
        "views.py",
        VIEWS,
        TWIN | {"    with transaction": "    unpaid = Order.objects.filter(paid=False)\n    1 / 0\n    with transaction"},
    )
    assert project.check(*PAY) == ["fails"]
    assert "SELECT" not in str(project.report["could_not_check"])


def test_a_task_without_arguments_may_be_periodic(lite):
    lite.write("shop.py", SHOP)
    code = """
        from celery import shared_task
        from shop import sql

        @shared_task
        def settle():
            sql("update orders set paid = true")
    """
    lite.write("tasks.py", code)
    assert lite.check("tasks:settle") == ["acknowledged_first"]
    assert any("name it with --then too" in note for note in lite.report["notes"])
    assert lite.check("tasks:settle", "--then", "tasks:settle") == []
    assert not any("--then" in note for note in lite.report["notes"])


def test_what_the_next_periodic_run_doubles_is_not_blamed_on_the_acknowledgement(lite):
    lite.write("shop.py", SHOP)
    code = """
        from celery import shared_task
        from shop import sql

        @shared_task
        def settle():
            if sql("select 1 from orders where not paid"):
                sql("insert into stock (units) values (9)")
                sql("update orders set paid = true")
    """
    lite.write("tasks.py", code)
    causes = lite.check("tasks:settle", "--then", "tasks:settle")
    assert ("no_mark" in causes, "acknowledged_first" in causes) == (True, False), lite.report
    (finding,) = (one for one in lite.report["findings"] if one["cause"] == "no_mark")
    assert str(finding["story"]).count("insert into stock") == 2


SIGNED = """
    import time
    from types import SimpleNamespace
    from shop import sql

    SIGNED_AT = time.time()

    def hook():
        if time.time() > SIGNED_AT + 300:
            return SimpleNamespace(status_code=400)
        if not sql("select 1 from stock where units = 7"):
            sql("insert into stock (units) values (7)")
        ((_,),) = sql("select 1 from stock where units = 7")
        sql("insert into orders (cents, paid) values (1, true)")
        sql("insert into unsent values (1)")
"""


def test_a_repeat_that_fails_until_it_expires_is_no_measure_for_other_runs(lite):
    lite.write("shop.py", SHOP)
    lite.write("app.py", SIGNED)
    lite.check("app:hook")
    harms = {harm for finding in lite.report["findings"] for harm in finding["harms"]}
    assert {"orders doubled by a repeat", "stock doubled by a race"} <= harms
    assert [harm for harm in harms if harm.startswith(("orders lost", "orders left undone"))] == []


def test_a_first_run_that_is_refused_leaves_no_steps_of_a_first_use_in_the_reference(lite):
    lite.write("shop.py", SHOP)
    first_use = "    if not hasattr(time, 'is_warm'): time.is_warm = sql('select 1 from unsent')\n    if not sql("
    lite.write("app.py", SIGNED, {"    if not sql(": first_use})
    lite.check("app:hook")
    assert [note for note in lite.report["notes"] if "different fault points" in note] == []


def test_the_harms_of_a_swallowed_error_stand_with_the_finding_about_that_call(lite):
    lite.write("shop.py", SHOP)
    code = """
        import requests
        from celery import shared_task
        from shop import sql

        @shared_task
        def send(order):
            try:
                requests.put("https://mail.example/receipt")
            except OSError:
                return sql("update orders set cents = 0")
            sql("update stock set units = 9")
    """
    lite.write("tasks.py", code)
    assert lite.check("tasks:send", "--call", "7") == ["acknowledged_first", "timeout_as_failure"]
    harms = {finding["cause"]: finding["harms"] for finding in lite.report["findings"]}
    assert "call PUT mail.example/receipt lost by a swallowed error" in harms["timeout_as_failure"]


def test_an_sdk_s_answer_has_nested_fields_but_no_methods(lite, port):  # noqa: F811
    code = f"""
        import stripe

        stripe.api_key, stripe.api_base = "sk_test_dummy", "http://127.0.0.1:{port}"

        def cancel():
            stripe.Subscription.delete(stripe.Customer.retrieve("cus_1").subscriptions.data[0].id)
    """
    lite.write("billing.py", code)
    assert lite.check("billing:cancel") == []
    lite.write("billing.py", code, {"data[0]": "retrieve('sub_1')"})
    assert lite.check("billing:cancel") == ["fails"]
    (reason,) = lite.report["could_not_check"]
    assert ("'MadeUpValue' object is not callable" in str(reason), "--answer" in reason["remedy"]) == (True, True)


def drive(steps, db):
    """Runs the steps, and returns how many statements they have made."""
    count, result = 0, None
    while True:
        try:
            step = steps.send(result)
        except StopIteration:
            return count
        text = step.text
        for name, value in (step.params).items():
            text = text.replace(f":{name}:", f"'{value}':")
        cursor = db.execute(text)
        count, result = count + 1, SqlResult(cursor.fetchall() if cursor.description else [], 0)


@pytest.mark.needs("postgresql")
def test_empty_tables_cost_no_statements(server):
    with server.connect() as db:
        few = drive(tables(CheckerStateSnapshot(), set()), db)
        db.execute("".join(f"create table idle_{number} (id serial);" for number in range(10)))
        assert drive(tables(saved_state := CheckerStateSnapshot(), set()), db) == few
    assert (len(saved_state.rows["orders"]), ("idle_9", 0) in saved_state.given_out) == (2, True)


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize(
    "change", ["update orders set paid = true", "update orders set paid = paid where id = 7", "delete from orders where id = 8"]
)
def test_only_tables_that_differ_are_written_again(server, change):
    versions = "select xmin::text, ctid::text from stock"
    with server.connect() as db:
        db.execute("insert into stock select number, 0 from generate_series(3, 3000) number")
        before = db.execute("select * from orders").fetchall(), db.execute(versions).fetchall()
        drive(kept.keep(0), db)
        db.execute(f"{change}; insert into unsent values (1)")
        drive(kept.restoring(0, noise=False, afresh=False), db)
        assert (db.execute("select * from orders").fetchall(), db.execute(versions).fetchall()) == before
        assert db.execute("select * from unsent").fetchall() == []
