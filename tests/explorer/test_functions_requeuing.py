"""A task that always queues itself again at once, with the same arguments, is a finding. Any other task that does is not."""

import pytest

from tests.explorer.test_functions_blamed import harms
from tests.explorer.test_functions_compared import check
from tests.explorer.test_functions_follow_ups import QUEUES

pytestmark = pytest.mark.slow

MARK = 'sql("update orders set paid = true where id = 7 and not paid returning id")'
AT_ONCE = {"celery": "f.delay(id)", "huey": "f(id)", "dramatiq": "f.send(id)", "rq": "queue.enqueue(f, id)"}
SPARED = {
    "with a countdown": f"{MARK}; f.apply_async([id], countdown=1)",
    "with other arguments": f"{MARK}; f.delay(id + 1)",
    "only after work": f"{MARK} and f.delay(id)",
    "up to a limit": 'sql("update stock set units = units + 1 where id = 1 returning units") < 100 and f.delay(id)',
    "until a deadline": f"{MARK}; time.time() < BEGUN + 86_400 and f.delay(id)",
    "while rows remain": 'sql("delete from unsent where id = (select min(id) from unsent) returning id") and f.delay(id)',
    "while it waits for a row": 'sql("select paid from orders where id = 7") or f.delay(id)',
    "while it waits for a server": f"{MARK}; requests.get(PAY).json()['status'] == 'paid' or f.delay(id)",
}


@pytest.mark.parametrize("queue", QUEUES)
def test_a_task_that_always_queues_itself_is_found(lite, queue):
    head, decorator, _ = QUEUES[queue]
    code = f"{head}\n@{decorator}\ndef f(id):\n    {MARK}\n    {AT_ONCE[queue]}"
    assert check(lite, code, "--call=7") == ["queues_itself"], lite.report
    assert harms(lite) == {"call f.delay stuck"}
    [finding] = lite.report["findings"]
    assert [line["text"] for line in finding["story"]].count(finding["story"][-2]["text"]) == 2


def test_a_task_that_asks_a_server_only_in_its_first_run_is_not_taken_to_poll(lite):
    code = f"@app.task(acks_late=True)\ndef f(id):\n    {MARK} and requests.get(PAY)\n    f.delay(id)"
    assert "queues_itself" in check(lite, code, "--call=7"), lite.report


def test_a_counter_and_a_log_are_no_progress_and_the_harm_can_be_accepted(lite):
    code = """
        @app.task(acks_late=True, name="shop.renamed")
        def f():
            sql("update stock set units = units + 1")
            sql("insert into unsent values (null)")
            f.delay()
    """
    assert "queues_itself" in check(lite, code), lite.report
    assert "queues_itself" not in check(lite, code, "--baseline=baseline.toml", "--accept=renamed.delay stuck: a heartbeat")


@pytest.mark.parametrize("name", SPARED)
def test_a_task_that_queues_itself_in_another_way_is_spared(lite, name):
    with lite.connect() as db, db:
        db.executemany("insert into unsent values (?)", [(n,) for n in range(1, 201)])
    code = f"BEGUN = time.time()\n@app.task(acks_late=True)\ndef f(id):\n    {SPARED[name]}"
    assert "queues_itself" not in check(lite, code, "--call=7"), lite.report
    assert (lite.report["complete"], lite.report["could_not_check"]) == (True, [])
