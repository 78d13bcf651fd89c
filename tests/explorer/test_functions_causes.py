"""A cause rests on what the failing run shows. A commit or a variable that has no part in it changes nothing."""

import pytest

from tests.explorer.programs import causes_of, endings

pytestmark = pytest.mark.slow

TABLES = """
create table sessions as select 1 as id, 0 as last_seen;
create table log (text);
create table profiles (id integer);
"""
TAKE = 'sql("update stock set units = units - 1 where id = 2")'
CLAIM = 'sql("insert into unsent values (7) on conflict do nothing returning id")'
WRONG = {
    "no mark": (TAKE, ["no_mark"]),
    "a mark in memory": (f"if 7 not in done: done.add(7); {TAKE}", ["memory"]),
    "the mark first": (f"if {CLAIM}: {TAKE}", ["other_transaction"]),
    "the second row never comes": (
        f'if {CLAIM}: sql("insert into profiles values (7)")',
        ["other_transaction"],
    ),
    "a transfer": (f'{TAKE}; sql("update stock set units = units + 1 where id = 1")', ["no_mark", "other_transaction"]),
    "a call after the mark": (f"if {CLAIM}: outside.put_state('7')", ["marked_early"]),
    "a task after the mark": (f"if {CLAIM}: outside.delay(7, '7')", ["task_lost"]),
    "a task before its row": (
        'outside.delay(9, "9"); sql("insert into orders values (9, 1, false) on conflict do nothing")',
        ["before_commit"],
    ),
    "an eviction before the change": ('outside.delete("order:7"); sql("update orders set paid = true")', ["before_commit"]),
}
UNRELATED = {
    "alone": "pass",
    "last seen": 'sql("update sessions set last_seen = ? where id = 1", time.time())',
    "an ignored log": 'sql("insert into log values (1)")',
    "a counter in memory": "calls.append(1)",
}


def program(*lines):
    return "done, calls = set(), []\ndef f():\n" + "".join(f"    {line}\n" for line in lines)


def wrong(folder, *lines):
    code = program(*lines).replace("outside.delete", "cache.delete") + "cache = recorded(Outside(), name='cache')"
    return causes_of(folder, code, "--ignore=log", tables=TABLES)


@pytest.mark.parametrize("unrelated", UNRELATED)
@pytest.mark.parametrize("name", WRONG)
def test_something_unrelated_before_and_after_changes_no_cause(lite, name, unrelated):
    body, causes = WRONG[name]
    assert wrong(lite, UNRELATED[unrelated], body, UNRELATED[unrelated]) == causes, lite.report


@pytest.mark.parametrize("name", ["the second row never comes", "a call after the mark", "a task after the mark"])
def test_a_log_row_for_each_attempt_hides_no_loss(lite, name):
    body, causes = WRONG[name]
    found = causes_of(lite, program(UNRELATED["an ignored log"], body), tables=TABLES)
    assert sorted(set(found)) == sorted([*causes, "no_mark"]), lite.report


def test_a_mark_after_its_effect_is_told_by_the_crash_between_them(lite):
    lines = ['if sql("select 1 from unsent"): return', TAKE, CLAIM]
    assert wrong(lite, *lines) == ["other_transaction", "race"], lite.report
    assert "stock: units is 3 instead of 4" in endings(lite)


def test_a_call_between_two_commits_that_names_neither_is_said_to_be_open(lite):
    assert wrong(lite, UNRELATED["last seen"], 'outside.delete("page")', 'sql("update orders set paid = true")') == []
    assert any("whether cache.delete comes too early" in one for one in lite.report["not_tried"])


def test_a_call_after_its_commit_is_right_whatever_follows(lite):
    lines = ['sql("update orders set paid = true")', 'outside.delete("order:7"); outside.delay(7, "7")']
    assert wrong(lite, *lines, UNRELATED["last seen"], UNRELATED["an ignored log"]) == [], lite.report


def test_a_commit_on_another_connection_ends_no_transaction(server):
    server.write(
        "app.py",
        """
        import os, psycopg
        from bothends.explorer import recorded
        class Tasks:
            def delay(self, idempotency_key): ...
        tasks = recorded(Tasks())
        def f():
            with psycopg.connect(os.environ["DATABASE_URL"]) as db:
                db.execute("update orders set paid = true")
                with psycopg.connect(os.environ["DATABASE_URL"]) as other:
                    other.execute("update stock set units = 1")
                tasks.delay("7")
        """,
    )
    assert server.check("app:f") == ["before_commit"], server.report


def test_a_call_that_changes_nothing_is_named(lite):
    assert causes_of(lite, f"def f(n):\n    if n == 1: {CLAIM}", "--call=1", "--call=2") == []
    assert "without faults, call #2 changes nothing, so it has few fault points to try" in lite.report["notes"]


def test_a_signed_request_is_still_valid_after_a_crash(server):
    server.write(
        "app.py",
        """
        import os, time, types, psycopg
        SIGNED_S = time.time()
        def f():
            if time.time() > SIGNED_S + 300:
                return types.SimpleNamespace(status_code=422)
            with psycopg.connect(os.environ["DATABASE_URL"]) as db:
                db.execute("update orders set paid = true")
        """,
    )
    assert server.check("app:f") == [], server.report


def test_a_global_that_has_no_class_is_left_alone(lite):
    code = "class Book:\n    def __getattribute__(self, name): return None\nphrases = Book()\n"
    assert causes_of(lite, f"{code}def f(): {CLAIM}") == []


def test_a_mapping_of_a_library_is_put_back_without_emptying_it(lite):
    code = """
        import collections.abc, configparser
        settings = configparser.ConfigParser()
        settings.read_string("[mail]\\npassword = 100%")
        class Lean:
            __module__ = "library"
            def __init__(self): self.held = {}
            def __iter__(self): return iter(self.held)
            def __getitem__(self, key): return self.held[key]
            def __setitem__(self, key, value): self.held[key] = value
            def __delitem__(self, key): del self.held[key]
            def items(self): return self.held.items()
            def values(self): return self.held.values()
        collections.abc.MutableMapping.register(Lean)
        seen = Lean()
        def f():
            if 7 not in seen:
                sql("update stock set units = units - 1")
                seen[7] = True
    """
    assert causes_of(lite, code) == ["memory"], lite.report


def test_what_an_orm_learns_about_its_models_survives_a_crash(lite):
    code = """
        from sqlalchemy import Column, ForeignKey, Integer, create_engine
        from sqlalchemy.orm import Session, declarative_base, relationship
        Base, engine = declarative_base(), create_engine("sqlite:///shop.db")
        class Order(Base):
            __tablename__ = "orders"
            id = Column(Integer, primary_key=True)
        class Unsent(Base):
            __tablename__ = "unsent"
            id = Column(ForeignKey("orders.id"), primary_key=True)
            order = relationship(Order, backref="unsent")
        def f():
            with Session(engine) as session:
                assert len(session.get(Order, 7).unsent) < 2
            sql("insert into unsent values (7) on conflict do nothing")
    """
    assert causes_of(lite, code) == [], lite.report


@pytest.mark.parametrize(
    ("error", "causes"),
    [
        ("HTTPException(404)", []),
        ("NotFound()", []),
        ("Http404()", []),
        ("HTTPException(503)", ["fails_again"]),
        ("KeyError", ["fails_again"]),
    ],
)
def test_a_repeat_that_misses_the_deleted_row_is_refused_or_fails_again(lite, error, causes):
    lite.write("invoice.txt", "7")
    code = program(
        f'if not sql("select 1 from orders"): raise {error}',
        'Path("invoice.txt").unlink(missing_ok=True)',
        'sql("delete from orders")',
    )
    imports = (
        "from pathlib import Path\nfrom starlette.exceptions import HTTPException\nfrom werkzeug.exceptions import NotFound\n"
        "from django.http import Http404\n"
    )
    assert causes_of(lite, imports + code) == causes, lite.report


def test_a_retry_that_misses_the_deleted_file_is_blamed_on_the_early_delete(lite):
    lite.write("invoice.txt", "7")
    code = program("import os", 'if sql("select 1 from orders"): os.remove("invoice.txt"); sql("delete from orders")')
    assert causes_of(lite, code) == ["before_commit"], lite.report
