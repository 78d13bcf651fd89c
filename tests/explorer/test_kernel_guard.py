"""On Linux the kernel keeps a check from real systems, whatever library would reach them.

Each piece of code is aimed at a mock of the test's own, and is also run without the check, where it must arrive.
"""

import contextlib
import select
import socket
import subprocess
import sys
import textwrap

import psutil
import pytest

from tests.explorer.test_waiting import waiting
from tests.testing.test_native_clients import rpc, web  # noqa: F401
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

C = """
import contextlib, ctypes, os, socket, sqlite3, struct
libc = ctypes.CDLL(None)

def pay():
    with contextlib.closing(sqlite3.connect("shop.db")) as db, db:
        db.execute("update orders set paid = true")

def inet(port):
    return struct.pack("H", socket.AF_INET) + struct.pack("!H4s8x", port, socket.inet_aton("127.0.0.1"))

def connected(family, address):
    descriptor = libc.socket(family, socket.SOCK_STREAM, 0)
    libc.connect(descriptor, address, len(address))
    return descriptor

def post(descriptor):
    libc.send(descriptor, b"x", 1, socket.MSG_NOSIGNAL)
    libc.close(descriptor)
"""
WEBHOOK = C + "def f():\n    libc.connect(libc.socket(socket.AF_INET, socket.SOCK_STREAM, 0), inet(PORT), 16)  # here\n"
LOOKUP = """
def f():
    resolver = ctypes.create_string_buffer(1024)  # glibc's struct __res_state, with one server and one try of a second
    assert libc["__res_ninit"](resolver) == 0
    struct.pack_into("ii", resolver, 0, 1, 1)
    struct.pack_into("i16s", resolver, 16, 1, inet(PORT))
    ctypes.CDLL("libresolv.so.2").res_nquery(resolver, b"shop.test", 1, 1, ctypes.create_string_buffer(512), 512)  # here
"""


class Mock:
    """Listens on loopback, or on a Unix socket."""

    def __init__(self, kind, folder):
        family = socket.AF_UNIX if kind == "unix" else socket.AF_INET
        self.socket = socket.socket(family, socket.SOCK_DGRAM if kind == "udp" else socket.SOCK_STREAM)
        self.socket.bind(str(folder / "s") if kind == "unix" else ("127.0.0.1", 0))
        if kind != "udp":
            self.socket.listen(1000)
        self.port = 0 if kind == "unix" else self.socket.getsockname()[1]
        self.place = str(folder / "s") if kind == "unix" else f"127.0.0.1:{self.port}"

    def was_reached(self):
        return bool(select.select([self.socket], [], [], 0)[0])

    def next_data(self):
        """Returns what the next client has sent before it ended."""
        with self.socket.accept()[0] as connection:
            return connection.recv(100)

    def close(self):
        self.socket.close()


@pytest.fixture
def tcp(tmp_path):
    with contextlib.closing(Mock("tcp", tmp_path)) as made:
        yield made


def run_plainly(folder):
    folder.write("plainly.py", "import app\napp.f()")
    done = folder.run("plainly")
    assert done.returncode == 0, done.stderr


def refusal(folder):
    """Checks ``app:f``, and returns the one action that was refused, with the text of its line."""
    causes = folder.check("app:f")
    assert (folder.report["guard"], folder.report["ok"], len(causes)) == ("kernel", False, 1), folder.report
    (reason,) = folder.report["could_not_check"]
    return reason["story"][-1]["text"], (folder.path / "app.py").read_text().splitlines()[reason["where"]["line"] - 1]


@pytest.mark.parametrize(
    ("kind", "code"),
    [
        ("tcp", WEBHOOK),
        ("udp", C + "def f():\n    libc.sendto(libc.socket(2, socket.SOCK_DGRAM, 0), b'x', 1, 0, inet(PORT), 16)  # here"),
        (
            "udp",
            C + "def f():\n    with contextlib.suppress(OSError), contextlib.closing(socket.SocketType(type=2)) as s:\n"
            "        s.sendmsg([b'x'], [], 0, ('127.0.0.1', PORT))  # here",
        ),
        ("udp", C + LOOKUP),
        ("unix", C + "def f():\n    libc.connect(libc.socket(1, socket.SOCK_STREAM, 0), b'\\1\\0s', 3)  # here"),
    ],
    ids=["tcp", "udp", "sendmsg", "lookup", "unix"],
)
def test_a_call_whose_error_is_swallowed_reaches_nobody_and_is_told_with_its_line(lite, kind, code):
    with contextlib.closing(Mock(kind, lite.path)) as mock:
        lite.write("app.py", code, {"PORT": str(mock.port)} if mock.port else {})
        try:
            text, line = refusal(lite)
        finally:
            assert not mock.was_reached(), "the check has reached the mock"
        assert (text, line.endswith("# here")) == (f"a call to {mock.place}", True)
        run_plainly(lite)
        assert mock.was_reached()


@pytest.mark.parametrize("way", ["curl.perform_rb()", "perform()"], ids=["known", "unknown"])
def test_pycurl_sends_no_webhook(lite, web, way):  # noqa: F811
    lite.write(
        "app.py",
        f"""
        import contextlib, pycurl
        curl = pycurl.Curl()
        curl.setopt(pycurl.URL, "http://{web.place}/page")
        curl.setopt(pycurl.POSTFIELDS, "")
        curl.setopt(pycurl.PROXY, "")
        perform = curl.perform_rb  # no replacement of the method gets here
        def f():
            with contextlib.suppress(Exception):
                {way}
        """,
    )
    text, line = refusal(lite)
    assert (web.calls, text.startswith(f"a call to {web.place}"), line.strip()) == ([], True, way)
    run_plainly(lite)
    assert len(web.calls) == 1


@pytest.mark.parametrize("is_known", [True, False], ids=["known", "unknown"])
def test_grpc_calls_nobody(lite, rpc, is_known):  # noqa: F811
    lite.write(
        "app.py",
        f"""
        import contextlib, functools, types, grpc
        from grpc._cython import cygrpc
        call = cygrpc.Channel.segregated_call
        def f():
            with contextlib.suppress(Exception), grpc.insecure_channel("{rpc.place}", [("grpc.enable_http_proxy", 0)]) as to:
                charge = to.unary_unary("/Bank/Charge")
                if not {is_known}:  # as with a version whose methods have other names
                    charge._channel = types.SimpleNamespace(segregated_call=functools.partial(call, to._channel))
                charge(b"", timeout={HANG_S})
        """,
    )
    assert (set(lite.check("app:f")), rpc.calls) == ({"real_call"}, [])
    assert rpc.place.rpartition(":")[2] in lite.report["could_not_check"][0]["story"][-1]["text"]
    run_plainly(lite)
    assert len(rpc.calls) == 1


LIBPQ = """
libpq = ctypes.CDLL(next(line.split()[-1] for line in open("/proc/self/maps") if "/libpq" in line))
libpq.PQconnectdb.restype = ctypes.c_void_p
libpq.PQexec.argtypes = [ctypes.c_void_p, ctypes.c_char_p]
"""


@pytest.mark.parametrize(
    ("before", "change"),
    [
        ("import psycopg2", "db = psycopg2.connect(URL); db.cursor().execute(EMPTY); db.commit()"),
        ("import psycopg2", "db = psycopg2.extensions.connection(URL); db.cursor().execute(EMPTY); db.commit()"),
        (LIBPQ, "libpq.PQexec(libpq.PQconnectdb(URL.encode()), EMPTY)"),
        (LIBPQ + "held = libpq.PQconnectdb(URL.encode())", "libpq.PQexec(held, EMPTY)"),
    ],
    ids=["psycopg2", "psycopg2's class", "libpq", "libpq, connected at import"],
)
def test_the_real_database_on_the_port_of_the_scratch_one_is_unchanged(server, before, change):
    server.write(
        "app.py",
        f"""
import contextlib, ctypes, os, psycopg
URL, EMPTY = os.environ["DATABASE_URL"], b"delete from stock"
{before}
def f():
    with psycopg.connect(URL) as db:
        db.execute("update orders set paid = true")
    with contextlib.suppress(Exception):
        {change}
""",
    )
    assert refusal(server)[1].strip() == change
    assert any("each run starts from a copy of postgresql" in note for note in server.report["notes"])
    run_plainly(server)
    assert server.rows()[1] == []


def test_a_connection_that_c_has_opened_at_import_sends_nothing(lite, tcp):
    lite.write("app.py", C + f"held = connected(socket.AF_INET, inet({tcp.port}))\ndef f(): libc.write(held, b'x', 1)")
    assert (refusal(lite)[0], tcp.next_data()) == (f"a call to {tcp.place}", b"")
    run_plainly(lite)
    assert tcp.next_data() == b"x"


@pytest.mark.parametrize(
    ("code", "told"),
    [
        ("def f(): libc.write(libc.open(b'ledger', os.O_WRONLY), b'new', 3)", "a change of the file {}/ledger"),
        ("held = libc.open(b'ledger', os.O_WRONLY)\ndef f(): libc.write(held, b'new', 3)", "a change of the file {}/ledger"),
        ("def f(): libc.unlink(b'ledger')", "a change of the file {}/ledger"),
        ("def f(): libc.rename(b'ledger', b'other')", "a change of the file {}/ledger"),
        ("def f(): libc.system(b'printf new > ledger')", "another process"),
    ],
    ids=["write", "opened at import", "unlink", "rename", "child"],
)
def test_c_changes_no_file(lite, code, told):
    ledger = lite.path / "ledger"
    ledger.write_text("old")
    lite.write("app.py", C + code)
    assert (refusal(lite)[0].startswith(told.format(lite.path)), ledger.read_text()) == (True, "old")
    run_plainly(lite)
    assert not ledger.exists() or ledger.read_text() == "new"


def test_logs_temporary_files_and_reports_are_written(lite):
    lite.write("later.py", "")
    lite.write(
        "app.py",
        C
        + textwrap.dedent("""
        import logging, sys, tempfile
        sys.dont_write_bytecode = False
        log = logging.FileHandler("app.log", delay=True)
        def f():
            import later
            log.emit(logging.makeLogRecord({"msg": "ran"}))
            with tempfile.TemporaryDirectory() as folder:
                assert libc.close(libc.creat(f"{folder}/page".encode(), 0o600)) == 0
            name = ctypes.create_string_buffer(f"{tempfile.gettempdir()}/draftXXXXXX".encode())
            assert (libc.close(libc.mkstemp(name)), libc.unlink(name)) == (0, 0)
            os.close(os.open(os.devnull, os.O_WRONLY))
            pay()
        """),
    )
    assert lite.check("app:f", "--junit", "check.xml", "--html", "check.html") == [], lite.report
    assert (lite.report["guard"], lite.report["guard_reason"]) == ("kernel", "")
    assert all(
        "sandbox: in use, enforced by the kernel" in (lite.path / name).read_text() for name in ("check.xml", "check.html")
    )
    assert "ran" in (lite.path / "app.log").read_text()
    assert list(lite.path.glob("__pycache__/later.*.pyc"))


def test_bytecode_may_have_a_folder_of_its_own(lite):
    lite.write("later.py", "")
    code = "import sys\nsys.dont_write_bytecode = False\nsys.pycache_prefix = 'pyc'\ndef f():\n    import later\n    pay()"
    lite.write("app.py", C + code)
    assert lite.check("app:f", "--budget", "3") == [], lite.report


def test_a_debugger_works(lite):
    code = "import pdb, sys\ndef f():\n    answer = 42\n    pdb.Pdb(stdout=sys.stderr).set_trace()\n    pay()"
    lite.write("app.py", C + code)
    command = [sys.executable, "-B", "-m", "bothends", "check", "app:f", "--budget", "3"]
    done = subprocess.run(command, cwd=lite.path, input="p answer + 1\nc\n" * 20, capture_output=True, text=True)
    assert (done.returncode, "43" in done.stderr, "sandbox: in use, enforced by the kernel" in done.stdout) == (
        0,
        True,
        True,
    ), done


def test_a_statement_can_be_cancelled_on_the_scratch_database(server):
    server.write(
        "app.py",
        """
        import os, psycopg
        async def f():
            async with await psycopg.AsyncConnection.connect(os.environ["DATABASE_URL"]) as db:
                await db.cancel_safe()
                db.cancel()
                await db.execute("update orders set paid = true")
        """,
    )
    assert (server.check("app:f", "--budget", "5"), server.report["guard"]) == ([], "kernel")


@pytest.mark.parametrize(
    ("start", "causes"),
    [
        ("_thread.start_new_thread(list, (work,))", ["real_call"]),
        ("threading.Thread(target=list, args=[work], daemon=True).start()", []),
    ],
    ids=["of C", "of Python"],
)
def test_an_older_thread_of_a_library_sends_nothing_and_is_told(lite, tcp, start, causes):
    """The thread has no line of the user's."""
    code = f"""
import _thread, itertools, threading
asked, answered = os.pipe(), os.pipe()
def start():
    requests = iter(functools.partial(os.read, asked[0], 1), b"")
    sockets = map(libc.socket, itertools.repeat(2), map(len, requests), itertools.repeat(0))
    calls = map(libc.connect, sockets, itertools.repeat(inet({tcp.port})), itertools.repeat(16))
    work = map(os.write, itertools.repeat(answered[1]), map(bytes, map(bool, map(str, calls))))
    {start}
start()
def f():
    os.write(asked[1], b"x")
    os.read(answered[0], 1)
    pay()
"""
    lite.write("app.py", "import functools" + C + code)
    assert (lite.check("app:f", "--budget", "3"), tcp.was_reached()) == (causes, False)
    assert f"a call to {tcp.place}" in str(lite.report["could_not_check"] or lite.report["notes"])
    run_plainly(lite)
    assert tcp.was_reached()


@pytest.mark.parametrize(
    "send",
    [WEBHOOK, C + "def f():\n    with contextlib.suppress(OSError): socket.create_connection(('127.0.0.1', PORT))\n"],
    ids=["in C", "in Python"],
)
def test_a_client_that_tries_only_once_is_told(lite, tcp, send):
    once = "send = f\ndef f():\n    if libc.umask(0o17) != 0o17:  # state that no run resets\n        send()\n    pay()"
    lite.write("app.py", send + once, {"PORT": str(tcp.port)})
    assert (refusal(lite)[0], tcp.was_reached()) == (f"a call to {tcp.place}", False)


def test_a_library_s_thread_sends_nothing_after_the_check(lite, tcp):
    at_exit = "import atexit, concurrent.futures, threading\npool = concurrent.futures.ThreadPoolExecutor(1)\n"
    at_exit += "retry = f\nthreading._register_atexit(lambda: pool.submit(retry).result())\ndef f(): pay()"
    lite.write("app.py", WEBHOOK + at_exit, {"PORT": str(tcp.port)})
    assert (lite.check("app:f"), tcp.was_reached()) == ([], False)
    run_plainly(lite)
    assert tcp.was_reached()


def test_what_a_client_has_buffered_is_not_sent_at_exit(lite, tcp):
    code = f"""
import atexit
held = connected(socket.AF_INET, inet({tcp.port}))
atexit.register(lambda: (post(held), post(connected(socket.AF_INET, inet({tcp.port})))))
def f(): pay()
"""
    lite.write("app.py", C + code)
    assert (lite.check("app:f", "--budget", "3"), tcp.next_data(), tcp.was_reached()) == ([], b"", False)
    run_plainly(lite)
    assert (tcp.next_data(), tcp.next_data()) == (b"x", b"x")


IN_A_CYCLE = """
import gc
gc.disable()
class Client:
    def __del__(self):
        post(connected(socket.AF_INET, inet(PORT)))
def f():
    pay()
    client = Client()
    client.itself = client
"""


def test_a_finalizer_that_runs_after_the_last_run_sends_nothing_and_is_told(lite, tcp):
    lite.write("app.py", C + IN_A_CYCLE, {"PORT": str(tcp.port)})
    assert (lite.check("app:f", "--budget", "3"), tcp.was_reached()) == (["real_call"], False)
    run_plainly(lite)
    assert tcp.was_reached()


def test_a_kernel_whose_held_calls_a_signal_interrupts_refuses_too(lite, tcp):
    older = "from bothends.testing.kernel import seccomp\nseccomp._WAIT_KILLABLE_RECV = 1 << 30  # an unknown flag\n"
    lite.write("app.py", older + WEBHOOK, {"PORT": str(tcp.port)})
    assert (refusal(lite)[1].endswith("# here"), tcp.was_reached()) == (True, False)


@pytest.mark.parametrize(
    ("before", "reason"),
    [
        ("seccomp._MACHINES = {}", "needs a 64-bit Python on x86_64 or aarch64"),
        ("seccomp._TSYNC_ESRCH = 1 << 30", "needs Linux 5.7"),
    ],
    ids=["another machine", "an old kernel"],
)
def test_without_the_kernel_known_clients_are_refused_and_the_report_says_why(lite, web, before, reason):  # noqa: F811
    lite.write(
        "app.py",
        f"""
        import pycurl
        from bothends.testing.kernel import seccomp
        {before}
        curl = pycurl.Curl()
        def f():
            curl.setopt(pycurl.URL, "http://{web.place}/page")
            curl.setopt(pycurl.PROXY, "")
            curl.perform_rb()
        """,
    )
    assert (lite.check("app:f", "--html", "check.html"), web.calls) == (["real_call"], [])
    assert (lite.report["guard"], reason in lite.report["guard_reason"]) == ("python", True)
    assert all(part in (lite.path / "check.html").read_text() for part in ("sandbox: Python only", reason))


def has_ended(process):
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_no_process_outlives_a_killed_check(tmp_path):
    with waiting(tmp_path, "a lock") as process:
        (supervisor,) = psutil.Process(process.pid).children()
        process.kill()
        assert until(lambda: has_ended(supervisor))


def test_a_check_whose_supervisor_is_killed_sends_nothing_and_fails(lite, tcp):
    wait = "import sys\nsend = f\ndef f():\n    print('waiting', file=sys.stderr, flush=True)\n    sys.stdin.read()\n    send()"
    lite.write("app.py", WEBHOOK + wait, {"PORT": str(tcp.port)})
    command = [sys.executable, "-B", "-m", "bothends", "--debug", "check", "app:f", "--json"]
    with subprocess.Popen(command, cwd=lite.path, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr.readline() == "waiting\n"
        (supervisor,) = psutil.Process(process.pid).children()
        supervisor.kill()
        until(lambda: has_ended(supervisor))
        said = process.communicate(timeout=HANG_S)[1]
    assert (process.returncode != 0, tcp.was_reached()) == (True, False)
    assert "supervisor of the kernel sandbox was killed" in " ".join(said.split())
