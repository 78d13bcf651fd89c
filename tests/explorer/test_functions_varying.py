"""In a column whose values differ from run to run, a value that the run should have replaced is still seen."""

import pytest

from tests.explorer.programs import causes_of, endings

pytestmark = pytest.mark.slow

LOSES = """
def f():
    sql("insert into pictures (name) values ('anna') on conflict do nothing")
    with contextlib.suppress(sqlite3.Error):
        sql("update pictures set file = ? where name = 'anna'", {new})
"""
VALUES = {
    "empty": ("''", "f'{uuid.uuid4()}.jpg'"),
    "zero": ("0", "time.time()"),
    "older time": ("'2020-05-05 10:00:00'", "time.strftime('%Y-%m-%d %H:%M:%S', time.gmtime(time.time()))"),
    "json": ("""'{"small": ""}'""", "json.dumps({'small': uuid.uuid4().hex})"),
}


@pytest.mark.parametrize("rows", ["insert into pictures (name) values ('anna')", ""], ids=["there", "inserted"])
@pytest.mark.parametrize("kind", VALUES)
def test_a_lost_write_is_found_whatever_the_column_held(lite, kind, rows):
    old, new = VALUES[kind]
    tables = f"create table pictures (name text primary key, file default {old}); {rows}"
    assert causes_of(lite, LOSES.format(new=new), tables=tables) == ["swallowed"], lite.report


@pytest.mark.parametrize("column", ["updated_at", "last_seen"])
def test_a_time_of_the_last_touch_may_stay_old(lite, column):
    tables = f"create table pictures (name text primary key, {column}); insert into pictures values ('anna', 1600000000.5)"
    assert causes_of(lite, LOSES.format(new="time.time()").replace("file", column), tables=tables) == [], lite.report


def test_an_older_token_is_told_from_a_new_one(lite):
    tables = f"create table pictures (name text primary key, file); insert into pictures values ('anna', '{'5a' * 16}')"
    assert causes_of(lite, LOSES.format(new="secrets.token_hex()[:32]"), tables=tables) == ["swallowed"]
    assert endings(lite) == [f"pictures (name='anna'): file is '{'5a' * 16}' instead of ‹varies›"]


@pytest.mark.parametrize(("count", "causes"), [("old + 1", ["no_mark"]), ("1", [])])
def test_a_count_beside_a_time_in_json_is_compared(lite, count, causes):
    code = f"""
        def f():
            with transaction() as db:
                db.execute("begin immediate")
                old = json.loads(db.execute("select data from visits").fetchone()[0])["count"]
                db.execute("update visits set data = ?", [json.dumps(dict(count={count}, at=time.time()))])
    """
    assert causes_of(lite, code, tables="""create table visits as select '{"count": 0}' as data""") == causes, lite.report
    assert endings(lite) == ["visits: data is ‹varies› with count=2 instead of ‹varies› with count=1"] * len(causes)


@pytest.mark.parametrize(
    "body",
    [
        "sql('update rows set value = ? where id = 1', time.time())",
        "sql('update rows set value = ? where id = (select min(id) from rows where value = 0)', time.time())",
        "began = time.time(); sql('select 1'); sql('update rows set value = ?', time.time() - began)",
        "sql('update rows set value = ?', json.dumps({secrets.token_urlsafe(): 'x' * random.randrange(999)}))",
    ],
    ids=["updated_at", "a copy touches another row", "a duration", "random keys and lengths"],
)
def test_values_that_rightly_differ_are_no_finding(lite, body):
    tables = "create table rows as select 1 as id, 0 as value union select 2, 0"
    assert causes_of(lite, f"def f(): {body}", tables=tables) == [], lite.report
