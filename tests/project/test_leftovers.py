"""tests/suite/leftovers.py: the test that leaves something fails, and its successor does not."""

import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TESTS = """
    import socket, sqlite3, subprocess, threading
    import pytest
    import tests.suite.leftovers

    tests.suite.leftovers.ENDING_S = 0
    kept = []

    def opened(path):
        kept.append(sqlite3.connect(path))
        kept[-1].execute("create table t (a)")

    def test_thread():
        threading.Thread(target=threading.Event().wait, name="forgotten", daemon=True).start()

    def test_process():
        kept.append(cat := subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0))
        cat.stdin.write(b"x")
        cat.stdout.read(1)  # Popen returns before the process has its command line

    def test_socket():
        kept.append(socket.create_server(("127.0.0.1", 0)))

    def test_sqlite(tmp_path):
        opened(tmp_path / "left.db")

    def test_error_in_a_thread():
        thread = threading.Thread(target=lambda: 1 / 0)
        thread.start()
        thread.join()

    @pytest.fixture(scope="class")
    def tidy():
        with socket.create_server(("127.0.0.1", 0)):
            yield

    @pytest.fixture(scope="class")
    def untidy(tmp_path_factory):
        opened(tmp_path_factory.mktemp("files") / "of_a_fixture.db")

    class TestTidy:
        def test_first(self, tidy): pass
        def test_last(self, tidy): pass

    class TestUntidy:
        def test_first(self, untidy): pass
        def test_last(self, untidy): pass

    def test_successor(): pass
"""


def test_each_kind_fails_its_own_test_and_is_named(suite):
    options = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]
    suite.makepyfile(test_all=TESTS)
    result = suite.runpytest_subprocess("-q", "-rfE", "-o", f"filterwarnings={options['filterwarnings'][0]}")
    blamed = [line.split()[1].partition("::")[2] for line in result.outlines if line.startswith(("FAILED", "ERROR "))]
    assert sorted(blamed) == [
        "TestUntidy::test_last",
        "test_error_in_a_thread",
        "test_process",
        "test_socket",
        "test_sqlite",
        "test_thread",
    ]
    result.stdout.fnmatch_lines(
        [
            "this test left the thread 'forgotten'",
            "this test left the process 'cat'",
            "this test left a socket on 127.0.0.1:*",
            "this test left a connection to the SQLite file *",
        ]
    )
