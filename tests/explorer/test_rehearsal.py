"""In a process that goes on, such as pytest's, a forked rehearsal under the kernel's guard comes before the exploration."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.explorer.test_kernel_guard import IN_A_CYCLE, C, has_ended, tcp  # noqa: F401
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

HEAD = (
    C
    + """
import concurrent.futures, queue, threading, psycopg, pytest
from bothends import Service, event
from bothends.explorer import explore, rehearsal
from dataclasses import dataclass

pytest_plugins = ["bothends.explorer.pytest_plugin"]
URL = os.environ["DATABASE_URL"]

@event("paid", topic="orders")
@dataclass
class Paid: ...

def shop(handler):
    service = Service("shop")
    service.consumer("book").handle(Paid)(handler)
    return service

@pytest.fixture(autouse=True)
def leaves_the_process_as_it_was():
    def state(): return [line for line in open("/proc/self/status").readlines() if line.startswith(("Seccomp", "NoNewPrivs"))]
    before = state()
    yield
    assert state() == before
    with pytest.raises(ChildProcessError):
        os.waitpid(-1, os.WNOHANG)
"""
)
PYTEST = (
    "pytest",
    "-q",
    "-p",
    "no:django",
    "-p",
    "no:cacheprovider",
    "-p",
    "no:randomly",
    "-p",
    "no:asyncio",
    "-W",
    "error::DeprecationWarning",
)


def passes(folder, tests):
    patience = f"rehearsal.STALL_S = {HANG_S}\n"
    folder.write("test_shop.py", HEAD + patience + tests)
    done = folder.run(*PYTEST)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_code_that_the_kernel_refuses_never_runs_in_pytest_s_process(lite, tcp):  # noqa: F811
    passes(
        lite,
        f"""
ran = []
def page(paid=None):
    ran.append(1)
    post(connected(socket.AF_INET, inet({tcp.port})))

def after_an_error():
    try:
        pay()
    except sqlite3.Error:
        page()
        raise

@pytest.mark.parametrize("given", [(page,), (after_an_error,), (shop(page), [Paid()])])
def test(survives_every_crash, given):
    with pytest.raises(pytest.fail.Exception, match="(?s)could not check.*a call to {tcp.place}.*enforced by the kernel"):
        survives_every_crash(*given)
    assert not ran

def test_in_the_command():
    from bothends.cli import run
    assert run(["check", "test_shop:page"]) == 3
""",
    )
    assert not tcp.was_reached()


def test_finalizers_count_unless_they_are_of_an_earlier_test(lite, tcp):  # noqa: F811
    tests = """
def test(survives_every_crash):
    f()
    assert survives_every_crash(pay, budget=3).guard == "kernel"
    with pytest.raises(pytest.fail.Exception, match="(?s)could not check.*a call to"):
        survives_every_crash(f, budget=3)
"""
    passes(lite, IN_A_CYCLE.replace("PORT", str(tcp.port)) + tests)
    assert (tcp.next_data(), tcp.was_reached()) == (b"x", False)


def test_a_script_that_calls_the_command_can_connect_afterwards(lite, tcp):  # noqa: F811
    script = f"""
from bothends.cli import main
with contextlib.suppress(SystemExit):
    main(["check", "app:pay", "--budget", "3"])
post(connected(socket.AF_INET, inet({tcp.port})))
"""
    lite.write("app.py", C)
    lite.write("script.py", C + script)
    assert ("sandbox: in use, enforced by the kernel" in lite.run("script").stdout, tcp.was_reached()) == (True, True)


def test_one_option_switches_the_rehearsal_either_way(lite, tcp):  # noqa: F811
    passes(
        lite,
        f"""
def page():
    post(connected(socket.AF_INET, inet({tcp.port})))
    pay()

@pytest.mark.explore(rehearse=False, budget=3)
def test(survives_every_crash):
    assert explore(page, rehearse=True).unchecked
    for report in (survives_every_crash(page), explore(page, budget=3)):
        assert (report.guard, report.guard_reason) == ("python", "rehearse=True enables the kernel sandbox")
""",
    )
    assert tcp.next_data() == b"x"


def test_a_test_keeps_its_transaction_its_mocks_its_pool_and_its_files(folder):
    passes(
        folder,
        """
def test(survives_every_crash):
    db = sqlite3.connect("shop.db") if URL.startswith("sqlite") else psycopg.connect(URL)
    db.execute("insert into unsent values (1)")
    pool = concurrent.futures.ThreadPoolExecutor(1)
    pool.submit(int).result()
    ran = queue.SimpleQueue()

    def send():
        pool.submit(int).result()
        ran.put(os.getpid())
        db.execute("delete from unsent")
        db.commit()

    assert survives_every_crash(send, budget=10).guard == "kernel"
    assert ran.get_nowait() == os.getpid()
    assert db.execute("select id from unsent").fetchall() == [(1,)]
    db.close()

def test_a_case(survives_every_crash, tmp_path):
    with open(__file__, "rb", buffering=0) as samples:
        def start(db):
            (tmp_path / "invoices").mkdir()
            assert samples.read()
        assert survives_every_crash(shop(lambda paid: None), [Paid()], start=start, budget=3).guard == "kernel"
""",
    )


@pytest.mark.parametrize(
    ("in_the_child", "reason"),
    [
        ("threading.Event().wait()", "waited for a thread"),
        ("os.kill(os.getpid(), 9)", "kernel sandbox crashed"),
        ("raise OSError", "behaved differently"),
    ],
    ids=["hangs", "crashes", "fails"],
)
def test_a_rehearsal_that_shows_nothing_is_not_called_a_guard(lite, in_the_child, reason):
    said = passes(
        lite,
        f"""
def test(survives_every_crash):
    rehearsal.STALL_S = {0.2 if "wait" in in_the_child else HANG_S}
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    caller = os.getpid()
    def book(paid):
        if os.getpid() != caller:
            {in_the_child}
    report = survives_every_crash(shop(book), [Paid()], budget=10)
    assert (report.guard, {reason!r} in report.guard_reason) == ("python", True), report.guard_reason
""",
    )
    assert re.search(f"sandbox: Python only in test_shop.py::test: .*{reason}", said), said


def test_a_process_with_a_channel_of_grpc_can_rehearse(lite):
    passes(
        lite,
        """
import grpc

def test(survives_every_crash):
    server = grpc.server(concurrent.futures.ThreadPoolExecutor(1))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        def call():
            with pytest.raises(grpc.RpcError, match="Method not found"):
                channel.unary_unary("/Bank/Charge")(b"")
        call()
        assert survives_every_crash(shop(lambda paid: None), [Paid()], budget=10).guard == "kernel"
        call()
    server.stop(None).wait()
""",
    )


@pytest.mark.parametrize("sent", [signal.SIGINT, signal.SIGKILL])
def test_no_process_outlives_its_caller(lite, sent):
    os.mkfifo(lite.path / "began")
    lite.write(
        "app.py",
        """
        import os, signal, threading
        from bothends.explorer import explore
        signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job ignores it
        began = os.open("began", os.O_WRONLY)
        def f():
            os.write(began, b"x")
            threading.Event().wait()
        explore(f, rehearse=True)
        """,
    )
    with subprocess.Popen([sys.executable, "-B", "app.py"], cwd=lite.path, stderr=subprocess.DEVNULL) as caller:
        with Path(lite.path, "began").open("rb", buffering=0) as began:
            assert began.read(1) == b"x"
        child, supervisor = psutil.Process(caller.pid).children(recursive=True)
        caller.send_signal(sent)
        try:
            assert until(lambda: has_ended(child) and has_ended(supervisor))
        finally:
            caller.kill()
