"""A finding blames a fault only for what that fault has done."""

import pytest

from tests.explorer.test_functions_compared import check, says

pytestmark = pytest.mark.slow


def harms(folder):
    return {harm for finding in folder.report["findings"] for harm in finding["harms"]}


@pytest.mark.parametrize(("before", "causes"), [("True", []), ("False", ["before_commit"])])
def test_the_time_that_a_queued_task_writes_is_no_sign_that_it_came_too_early(lite, before, causes):
    code = f"""
        @app.task
        def stamp():
            sql(f"update orders set cents = {{time.time_ns()}} where paid")
        def f():
            sql("update orders set paid = {before} where id = 7")
            stamp.delay()
            time.sleep(1)
            sql("update orders set paid = true where id = 7")
    """
    assert check(lite, code) == causes, lite.report


def test_a_call_that_overtakes_a_retry_is_not_blamed_for_coming_first(lite):
    code = """
        def f(order):
            requests.post(PAY, json={"order": order}).raise_for_status()
            sql(f"update orders set paid = true, cents = (select sum(paid) from orders) where id = {order} and not paid")
    """
    assert check(lite, code, "--call=7", "--call=8") == ["call_without_key"], lite.report
    assert [harm for harm in harms(lite) if "orders" in harm] == []


@pytest.mark.parametrize(
    ("test", "caught"), [("", "()"), (".raise_for_status()", "requests.Timeout")], ids=["status", "timeout"]
)
def test_a_request_is_lost_if_the_code_overlooks_its_status_or_its_timeout(lite, test, caught):
    code = f"""
        def f():
            try:
                requests.post(PAY, headers=KEY){test}
            except {caught}:
                pass
    """
    assert check(lite, code) == ["swallowed"], lite.report
    assert harms(lite) == {"call POST pay.example/charges lost by a swallowed error"}


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_generator_that_the_function_returns_is_read(lite, kind):
    code = f"""
        {kind} charges():
            yield requests.post(PAY).raise_for_status()
        {kind} f():
            requests.put(PAY).raise_for_status()
            return charges()
    """
    assert check(lite, code) == ["call_without_key"], lite.report


def test_a_generator_that_is_not_read_to_its_end_gets_a_note(lite):
    assert check(lite, "def f():\n    requests.put(PAY).raise_for_status()\n    while True: yield") == []
    assert says(lite, "notes", "after 10,000 items")


def test_a_finalizer_changes_no_file_after_the_last_run(lite):
    code = """
        import gc
        gc.disable()
        class Audit:
            def __del__(self):
                open("audit", "w").close()
        def f():
            audit = Audit()
            audit.own = audit
            requests.put(PAY).raise_for_status()
    """
    check(lite, code, "--budget=3")
    assert not (lite.path / "audit").exists()


def test_a_thread_that_only_a_fault_starts_hides_no_finding(lite):
    code = """
        from multiprocessing.pool import ThreadPool
        def f():
            if not requests.post(PAY).ok:
                with ThreadPool(1):
                    raise OSError
    """
    assert check(lite, code) == ["call_without_key", "lasting_thread"], lite.report
