"""A task that the code queues only after a fault is run, and what it does is compared."""

import pytest

from tests.explorer.test_functions_blamed import harms
from tests.explorer.test_functions_compared import check, says

pytestmark = pytest.mark.slow

QUEUES = {
    "celery": ("", "app.task(acks_late=True)", "f.apply_async(countdown=60)"),
    "huey": ("import huey", "huey.MemoryHuey().task()", "f.schedule(delay=60)"),
    "dramatiq": (
        "import dramatiq.brokers.stub",
        "dramatiq.actor(broker=dramatiq.brokers.stub.StubBroker())",
        "f.send_with_options(delay=60_000)",
    ),
    "rq": (
        "import datetime, redis, rq; queue = rq.Queue(connection=redis.Redis('127.0.0.1', 1))",
        "(lambda f: f)",
        "queue.enqueue_in(datetime.timedelta(seconds=60), f)",
    ),
}
HANDS_OVER = """
    @app.task(bind=True)
    def later(self):
        {later}
    def f():
        if not requests.post(PAY, headers=KEY).ok:
            later.delay()
            {then}
"""


@pytest.mark.parametrize("queue", QUEUES)
def test_a_task_may_queue_itself_anew_and_runs_after_its_delay(lite, queue):
    head, decorator, again = QUEUES[queue]
    code = f"""
        {head}
        @{decorator}
        def f():
            assert time.time() >= (sql("select max(id) from unsent") or 0)
            sql("delete from unsent")
            if not requests.post(PAY, headers=KEY).ok:
                sql(f"insert into unsent values ({{int(time.time()) + 59}})")
                return {again}
            sql("update orders set paid = true")
    """
    assert check(lite, code) == [], lite.report


@pytest.mark.parametrize(
    ("later", "causes"),
    [
        ("requests.post(PAY, headers=KEY)", []),
        ("requests.post(PAY, headers=KEY) if self.request.retries == 2 else self.retry()", []),
        ("requests.post(PAY)", ["call_without_key", "other"]),  # doubled after a 504, without its key after a 503
        ("requests.post(PAY + '/refund')", ["timeout_as_failure"]),
    ],
)
def test_the_work_of_a_follow_up_is_compared(lite, later, causes):
    assert check(lite, HANDS_OVER.format(later=later, then="")) == causes, lite.report


def test_no_second_fault_strikes_a_follow_up(lite):
    assert check(lite, HANDS_OVER.format(later="requests.post(PAY, headers=KEY)", then=""), "--depth=2") == [], lite.report


def test_the_error_of_a_follow_up_is_told(lite):
    check(lite, HANDS_OVER.format(later="raise SystemExit(2)", then=""))
    assert "SystemExit" in str(lite.report["findings"])


def test_a_follow_up_without_a_step_is_compared_as_a_call(lite):
    """Its body may be in another service."""
    check(lite, HANDS_OVER.format(later="pass", then="raise OSError"))
    assert [harm.split()[:2] for harm in harms(lite)] == [["call", "later.delay"]]


def test_an_ignored_task_is_not_run(lite):
    code = HANDS_OVER.format(later="requests.post('https://chat.example')", then="raise OSError")
    assert check(lite, code, "--ignore=later.delay") == [], lite.report


def test_follow_ups_without_an_end_are_reported(lite):
    assert check(lite, HANDS_OVER.format(later="later.delay()", then="")) == ["no_end"], lite.report


def test_a_follow_up_runs_within_the_context_of_the_calls(lite):
    code = HANDS_OVER.format(later="requests.post(PAY, headers=KEY); flask.current_app.name", then="")
    code += "    import flask; web = flask.Flask('web')"
    assert check(lite, code, "--within=app:web.app_context()") == [], lite.report


def test_a_task_that_queues_its_next_page_may_also_queue_this_one_anew(lite):
    code = """
        @app.task(acks_late=True)
        def f(page=1):
            if not requests.put(f"{PAY}/{page}").ok:
                return f.delay(page)
            f.delay(page + 1)
    """
    assert check(lite, code) == [], lite.report


@pytest.mark.parametrize("delay_s", [0, 60])
def test_a_follow_up_may_come_before_the_retry(lite, delay_s):
    code = f"""
        @app.task
        def cancel():
            sql("delete from orders where not paid")
        def f():
            try:
                requests.post(PAY, headers=KEY).raise_for_status()
            except OSError:
                cancel.apply_async(countdown={delay_s})
                raise
            sql("update orders set paid = true")
    """
    assert check(lite, code) == ["timeout_as_failure"], lite.report


def test_a_follow_up_may_come_before_the_commit(lite):
    code = """
        @app.task
        def later():
            if sql("select 1 from unsent"):
                requests.post(PAY, headers=KEY)
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                later.delay()
            sql("insert or ignore into unsent values (7)")
    """
    assert check(lite, code) == ["before_commit"], lite.report


@pytest.mark.parametrize(
    ("queuing", "obstacle"),
    [
        ("later.apply_async([urls], expires=60); urls.clear()", None),
        ("later.delay(urls, OSError())", "Object of type OSError is not JSON serializable"),
        ("later.apply_async([urls], countdown=600, expires=60)", "expires before it is due"),
        ("import datetime as d; later.apply_async([urls], countdown=30, expires=d.datetime.now(d.UTC))", "expires before"),
        ("later.apply_async([urls], link=other.s())", "part of a chain"),
        ("app.send_task('billing.later')", "its code is not available to the check"),
    ],
)
def test_a_follow_up_gets_what_its_queue_would_deliver(lite, queuing, obstacle):
    code = f"""
        @app.task
        def later(urls, *_):
            requests.post(urls[0], headers=KEY)
        def f():
            urls = [PAY]
            if not requests.post(PAY, headers=KEY).ok:
                {queuing}
    """
    assert (check(lite, code) == []) is (obstacle is None), lite.report
    assert says(lite, "not_tried", "faults within later") is (obstacle is None)
    assert says(lite, "not_tried", obstacle or "faults within later"), lite.report


@pytest.mark.parametrize(
    ("queue", "again", "runs"),
    [
        ("dramatiq", "f.send_with_options(delay=60_000, max_age=90_000)", True),
        ("dramatiq", "f.send_with_options(delay=60_000, max_age=30_000)", False),
        ("huey", "f.schedule(delay=60, expires=30)", False),
        ("rq", "queue.enqueue_in(datetime.timedelta(seconds=60), f, ttl=30)", True),  # counts from the due time
        ("celery", "f.apply_async(expires=datetime.datetime.now(datetime.UTC).replace(tzinfo=None) + HOUR)", True),
    ],
)
def test_a_follow_up_expires_by_the_rule_of_its_queue(lite, queue, again, runs):
    head, decorator, _ = QUEUES[queue]
    code = f"""
        import datetime
        {head}
        HOUR = datetime.timedelta(hours=1)
        os.environ["TZ"] = "JST-9"; time.tzset()  # as Django does
        @{decorator}
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                {again}
    """
    assert (check(lite, code) == []) is runs, lite.report


@pytest.mark.parametrize(("delay_s", "is_right"), [(600, True), (7200, False)])
def test_a_follow_up_and_a_sweeper_run_in_the_order_of_their_times(lite, delay_s, is_right):
    code = f"""
        @app.task
        def later():
            assert not sql("select 1 from unsent")
            requests.post(PAY, headers=KEY)
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                later.apply_async(countdown={delay_s})
        def sweep():
            sql("insert or ignore into unsent values (7)")
    """
    assert (check(lite, code, "--then=app:sweep") == []) is is_right, lite.report


def test_a_sweeper_also_comes_after_a_late_follow_up(lite):
    code = """
        @app.task(acks_late=True)
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                return f.apply_async(countdown=7200)
            sql("update orders set paid = true")
        def sweep():
            sql("update orders set cents = 0 where paid")
    """
    assert check(lite, code, "--then=app:sweep") == [], lite.report


def test_a_follow_up_may_fail_early_if_its_queue_retries_it(lite):
    code = """
        import huey
        @huey.MemoryHuey().task(retries=5, expires=86400)
        def later():
            assert sql("select 1 from unsent")
            requests.post(PAY, headers=KEY)
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                later()
            sql("insert or ignore into unsent values (7)")
    """
    assert check(lite, code) == [], lite.report


@pytest.mark.parametrize("delay", ["countdown=0", "countdown=600", "eta=datetime.datetime.now()"])
def test_a_task_of_another_service_is_not_queued_before_the_commit_whatever_its_delay(lite, delay):
    code = f"""
        import datetime
        def f():
            with engine.begin() as connection:
                connection.exec_driver_sql("update orders set paid = true")
                app.send_task("shipping.ship", [7], {delay})
    """
    assert "before_commit" in check(lite, code), lite.report


def test_another_harm_does_not_hide_that_of_an_early_follow_up(lite):
    code = """
        @app.task
        def cancel():
            sql("delete from orders where not paid")
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                sql("insert or ignore into unsent values (7)")
                cancel.delay()
                raise OSError
            sql("update orders set paid = true")
    """
    assert check(lite, code, "--baseline=ok.toml", "--accept=unsent: a log row each") == ["timeout_as_failure"], lite.report


@pytest.mark.parametrize(
    ("delay_s", "waiting", "causes"),
    [
        (30, "raise OSError", ["timeout_as_failure"]),
        (90, "raise self.retry(countdown=600)", ["timeout_as_failure"]),
        (90, "time.sleep(120)", ["timeout_as_failure"]),
        (90, "time.sleep(5)", []),
        (7200, "import datetime; raise self.retry(eta=datetime.datetime.max)", ["timeout_as_failure"]),
    ],
)
def test_a_follow_up_is_tried_when_it_is_due(lite, delay_s, waiting, causes):
    code = f"""
        @app.task
        def cancel(due):
            sql(f"delete from orders where not paid and {{due}} < {{time.time()}}")
        @app.task(bind=True, acks_late=True, autoretry_for=[OSError], default_retry_delay=1)
        def f(self):
            while not requests.post(PAY, headers=KEY).ok:
                cancel.apply_async([time.time() + {delay_s} - 1], countdown={delay_s})
                {waiting}
            sql("update orders set paid = true")
    """
    assert check(lite, code) == causes, lite.report


def test_a_late_follow_up_finds_what_was_committed_before_it_was_due(lite):
    code = """
        @app.task
        def later():
            if sql("select 1 from unsent"):
                requests.post(PAY, headers=KEY)
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                later.apply_async(countdown=90)
            sql("insert or ignore into unsent values (7)")
            time.sleep(120)
            sql("update orders set paid = true")
    """
    assert check(lite, code) == [], lite.report


@pytest.mark.parametrize(
    ("options", "first", "causes"),
    [
        ("", "", []),
        ("throws=(LookupError,)", "", ["before_commit"]),
        ("retry_when=lambda retries, error: False", "", ["before_commit"]),
        ("", "requests.post('https://chat.example')", ["before_commit"]),
    ],
)
def test_an_early_failure_is_judged_by_what_its_queue_does_next(lite, options, first, causes):
    code = f"""
        import dramatiq.brokers.stub
        @dramatiq.actor(broker=dramatiq.brokers.stub.StubBroker(), {options})
        def later():
            if not sql("select 1 from unsent"):
                {first}
                raise LookupError
            requests.post(PAY, headers=KEY)
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                later.send()
            sql("insert or ignore into unsent values (7)")
    """
    assert check(lite, code) == causes, lite.report


@pytest.mark.parametrize("rows", ["true", "paid", "paid or id = 8"])
def test_a_second_sweep_for_a_late_follow_up_is_no_harm(lite, rows):
    code = f"""
        @app.task(acks_late=True)
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                return f.apply_async(countdown=7200)
            sql("update orders set paid = true where id = 7")
        def sweep():
            sql("insert into unsent select count(*) from unsent")
            sql("update orders set cents = cents + 1 where {rows}")
    """
    assert check(lite, code, "--then=app:sweep") == [], lite.report


@pytest.mark.parametrize("mistake", ["delete from orders where id = 8", "update orders set cents = 0 where id = 8"])
def test_a_second_sweep_hides_no_harm_in_its_table(lite, mistake):
    code = f"""
        @app.task(acks_late=True)
        def f():
            if not requests.post(PAY, headers=KEY).ok:
                sql("{mistake}")
                f.apply_async(countdown=7200)
        def sweep():
            sql("update orders set cents = cents + 1")
    """
    check(lite, code, "--then=app:sweep")
    assert any(harm.startswith("orders") for harm in harms(lite)), lite.report
