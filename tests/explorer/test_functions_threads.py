"""Right code with threads is silent under the simulated clock, and wrong code with threads is found."""

import pytest

from tests.explorer.programs import causes_of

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
}
WRONG = {
    "nobody waits": ("started(work)", ["left_running"]),
    "it waits for the other one": ("started(lambda: work(0)); started(int).join()", ["left_running"]),
    "it gives up waiting": ("started(work).join(1)", ["left_running"]),
    "a quick job": ("ThreadPoolExecutor().submit(outside.put_state, '7')", ["left_running"]),
    "the error stays in the thread": ("started(work).join()", ["swallowed"]),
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
}


@pytest.mark.parametrize("name", RIGHT)
def test_right_code_with_threads_has_no_finding(lite, name):
    assert causes_of(lite, f"{WORK}def f():{RIGHT[name]}") == [], lite.report
    assert not [note for note in lite.report["notes"] if "same boundaries" in note]


@pytest.mark.parametrize("name", WRONG)
def test_wrong_code_with_threads_is_found(lite, name):
    body, causes = WRONG[name]
    assert causes_of(lite, f"{WORK}def f():\n    {body}") == causes, lite.report


@pytest.mark.parametrize("name", COROUTINES)
def test_coroutines_sleep_at_the_same_time(lite, name):
    assert causes_of(lite, f"{WORK}async def f():{COROUTINES[name]}") == [], lite.report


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
