"""Right code with threads is silent under the simulated clock, and wrong code with threads is found."""

import pytest

from tests.explorer.programs import causes_of

pytestmark = pytest.mark.slow

WORK = """
import asyncio
from time import monotonic, sleep
def work(seconds=2, key="7"):
    sleep(seconds)
    outside.put_state(key)
    return key
def started(function):
    (thread := threading.Thread(target=function, daemon=True)).start()
    return thread
def answer(box):
    try:
        box.put(work())
    except OSError as error:
        box.put(error)
def beat():
    sql("insert into unsent values (null)")
"""
RIGHT = {
    "an event": """
        done = threading.Event()
        started(lambda: (work(), done.set()))
        assert done.wait(30)""",
    "a queue": """
        started(lambda box=(box := queue.Queue()): answer(box))
        assert box.get(timeout=30) == "7"
        with contextlib.suppress(queue.Empty):
            box.get(timeout=600)""",
    "a join": """
        results = []
        thread = started(lambda: results.append(work()))
        thread.join(1)
        assert thread.is_alive()
        thread.join(30)
        assert results and not thread.is_alive()""",
    "polling": """
        results, deadline = [], time.monotonic() + 10
        thread = started(lambda: results.append(work()))
        while thread.is_alive():
            assert monotonic() < deadline
            time.sleep(0.1)
        assert results""",
    "sleeps side by side": """
        began = time.monotonic()
        with ThreadPoolExecutor(3) as pool:
            for future in [pool.submit(work, 4, key) for key in "abcde"]:
                future.result(timeout=5)
        assert 8 <= time.monotonic() - began < 9""",
    "a heartbeat": """
        stop = threading.Event()
        def beating():
            while not stop.wait(5):
                beat()
        started(beating)
        try:
            work(1)
        finally:
            stop.set()""",
    "a heartbeat that sleeps": """
        stop = []
        def beating():
            while not (time.sleep(5) or stop):
                beat()
        started(beating)
        try:
            work(1)
        finally:
            stop.append(True)""",
    "a watchdog": """
        (timer := threading.Timer(60, beat)).start()
        try:
            work()
        finally:
            timer.cancel()""",
    "a lock that is held in a sleep": """
        lock = threading.Lock()
        def limited(key):
            with lock:
                return work(1, key)
        with ThreadPoolExecutor(2) as pool:
            assert list(pool.map(limited, "ab", timeout=30)) == ["a", "b"]""",
    "two writers": """
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda id: sql("update orders set paid = true where id = ?", id), [7, 8]))""",
    "a sleep within a transaction": """
        def pay(id):
            with transaction() as db:
                db.execute("update orders set paid = true where id = ?", [id])
                sleep(0.1)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(pay, [7, 8]))""",
    "a simple queue": """
        thread = started(lambda box=(box := queue.SimpleQueue()): box.put("7"))
        work(0, box.get(timeout=0.9))
        thread.join()""",
    "a callback of a future": """
        box = queue.Queue()
        with ThreadPoolExecutor() as pool:
            pool.submit(int).add_done_callback(lambda _: (sleep(60), box.put("7")))
            work(0, box.get())""",
    "a hook for errors": """
        errors = []
        threading.excepthook = lambda ended: errors.append(ended.exc_value)
        started(work).join()
        if errors:
            raise errors[0]""",
}
WRONG = {
    "nobody waits": ("started(work)", ["left_running"]),
    "it waits for the other one": ("started(lambda: work(0)); started(int).join()", ["left_running"]),
    "it gives up waiting": ("started(work).join(1)", ["left_running"]),
    "a quick job": ("ThreadPoolExecutor().submit(outside.put_state, '7')", ["left_running"]),
    "the error stays in the thread": ("started(work).join()", ["swallowed"]),
    "the error stays in the future": ("with ThreadPoolExecutor() as pool: pool.submit(work)", ["swallowed"]),
    "a failed thread never answers": (
        "done = threading.Event(); started(lambda: (work(), done.set())); done.wait()",
        ["no_end"],
    ),
    "a job without a mark": ("with ThreadPoolExecutor() as pool: pool.submit(beat).result(5)", ["no_mark"]),
}
COROUTINES = {
    "a timeout within a sleep": """
        try:
            await asyncio.wait_for(asyncio.sleep(10), 1)
        except TimeoutError:
            outside.put_state("7")""",
    "sleeps side by side": """
        await asyncio.wait_for(asyncio.gather(*(asyncio.sleep(4) for _ in range(5))), 5)
        outside.put_state("7")""",
    "a heartbeat": """
        async def beating():
            while True:
                await asyncio.sleep(5)
                beat()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(beating())
            await asyncio.sleep(1)
            await asyncio.sleep(1)
            await asyncio.to_thread(outside.put_state, "7")
            task.cancel()""",
    "a heartbeat in a thread": """
        stop = threading.Event()
        def beating():
            while not stop.wait(600):
                beat()
        thread = started(beating)
        try:
            await asyncio.to_thread(outside.put_state, "7")
        finally:
            stop.set()
            thread.join()""",
}


@pytest.mark.parametrize("name", RIGHT)
def test_right_code_with_threads_has_no_finding(lite, name):
    assert causes_of(lite, f"{WORK}def f():{RIGHT[name]}") == [], lite.report
    assert not [note for note in lite.report["notes"] if "different fault points" in note]


@pytest.mark.parametrize("name", WRONG)
def test_wrong_code_with_threads_is_found(lite, name):
    body, causes = WRONG[name]
    assert causes_of(lite, f"{WORK}def f():\n    {body}") == causes, lite.report


@pytest.mark.parametrize("name", COROUTINES)
def test_coroutines_sleep_at_the_same_time(lite, name):
    assert causes_of(lite, f"{WORK}async def f():{COROUTINES[name]}") == [], lite.report


IDLE = {
    "a library's pool": """
        from multiprocessing.pool import ThreadPool
        with ThreadPool(1) as pool:
            pool.map(work, [0])""",
    "a pool whose thread a crash ends": """
        from multiprocessing.pool import ThreadPool
        pool = ThreadPool(1)
        try:
            pool.map(work, [0])
        finally:
            pool.close()
            pool.join()""",
    "a worker that a library keeps": """
        if not hasattr(queue, "jobs"):
            queue.jobs = queue.Queue()
            started(lambda: [(job(), queue.jobs.task_done()) for job in iter(queue.jobs.get, None)])
        queue.jobs.put(work)
        queue.jobs.join()""",
    "a worker that stays": """
        jobs = queue.Queue()
        started(lambda: [(job(), jobs.task_done()) for job in iter(jobs.get, None)])
        jobs.put(work)
        jobs.join()""",
}


@pytest.mark.parametrize("name", IDLE)
def test_a_thread_that_may_have_no_work_left_is_no_finding(lite, name):
    assert causes_of(lite, f"{WORK}def f():{IDLE[name]}") == ["lasting_thread"], lite.report
    assert lite.report["findings"] == []


def test_a_thread_from_before_the_check_gets_time_to_answer(lite):
    code = """
        asked = queue.SimpleQueue()
        def serve():
            while True:
                done = asked.get()
                sum(range(100_000))
                done.set()
        threading.Thread(target=serve, daemon=True).start()
        def f():
            asked.put(done := threading.Event())
            assert done.wait(600)
            outside.put_state("7")
    """
    assert causes_of(lite, code) == [], lite.report


@pytest.mark.parametrize("asking", ["ask()", "with ThreadPoolExecutor() as pool: pool.submit(ask).result()"])
def test_an_event_loop_from_before_the_check_gets_time_to_answer(lite, asking):
    code = f"""
        import asyncio
        threading.Thread(target=(loop := asyncio.new_event_loop()).run_forever, daemon=True).start()
        def ask():
            asyncio.run_coroutine_threadsafe(asyncio.sleep(0.03), loop).result(timeout=600)
        def f():
            {asking}
            outside.put_state("7")
    """
    assert causes_of(lite, code) == [], lite.report


def test_a_job_in_a_pool_from_before_the_check_sleeps_no_real_time(lite):
    code = f"{WORK}(pool := ThreadPoolExecutor(1)).submit(int).result()\ndef f(): pool.submit(sleep, 9999).result(); work()"
    assert causes_of(lite, code) == [], lite.report


@pytest.mark.parametrize("idling", ["queue.SimpleQueue().get()", "time.sleep(9999)"])
def test_an_idle_thread_from_before_the_check_keeps_no_sleep_real(lite, idling):
    code = f"""
        threading.Thread(target=lambda: {idling}, daemon=True).start()
        def f():
            threading.Event().wait(9999)
            outside.put_state("7")
    """
    assert causes_of(lite, code) == [], lite.report


def test_nothing_stays_simulated_after_an_exploration(lite):
    lite.write("late.py", "from time import sleep, time")
    program = """
        import concurrent.futures, queue, threading, time
        from bothends import Service, event
        from bothends.explorer import explore
        from dataclasses import dataclass
        @event("order.paid", key="id", topic="orders")
        @dataclass
        class Paid:
            id: str
        service = Service("shop")
        @service.consumer("stock").handle(Paid)
        def take(paid, ctx):
            import late
            with concurrent.futures.ThreadPoolExecutor() as pool:
                pool.submit(late.sleep, 9999).result()
            late.sleep(9999)
        owners = time, queue, threading.Condition, threading.Thread, concurrent.futures.ThreadPoolExecutor
        def functions():
            return [id(threading._time), *(id(value) for owner in owners for value in vars(owner).values() if callable(value))]
        before = functions()
        for _ in range(2):
            assert explore(service, [Paid("7")], budget=3).ok
        import late
        print(functions() == before, threading.active_count(), time.time() <= late.time() <= time.time())
    """
    lite.write("twice.py", program)
    done = lite.run("twice")
    assert done.stdout == "True 1 True\n", done.stderr
