"""The programs of a timed-out plain handler without a transaction end before its retry begins, and others are left alone."""

import contextlib
import errno
import os
import subprocess
import threading
import uuid
from unittest import mock

import psutil
import pytest

from bothends import Retry
from bothends.base.system.thread_programs import RunPrograms
from bothends.brokers.memory import MemoryBroker
from tests.engine.worker.conftest import TOPIC
from tests.engine.worker.working import publish, time_out, working
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.parametrize("store", ["sqlite"], indirect=True)


@pytest.fixture
def broker(desk, monkeypatch):
    """Has one message. However slow the machine is, its handler does not count as stuck."""
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 10 * HANG_S)
    with contextlib.closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


@pytest.fixture
def start_shell():
    with contextlib.ExitStack() as ending:
        yield lambda: ending.enter_context(contextlib.closing(Shell()))


class Shell:
    """A shell that waits until ``begin_command`` makes it start a long program."""

    def __init__(self):
        command = ["sh", "-c", "read line; sleep 600 & echo $!; wait"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.program = None

    def begin_command(self):
        self.process.stdin.close()
        self.program = psutil.Process(int(self.process.stdout.readline()))
        return self

    def has_command_ended(self):
        with contextlib.suppress(psutil.NoSuchProcess):
            return self.program.status() == psutil.STATUS_ZOMBIE
        return True

    def has_survived(self):
        """Ends the command. A shell that was not killed then exits normally."""
        with contextlib.suppress(psutil.NoSuchProcess):
            self.program.terminate()
        return self.process.wait(HANG_S) == 0

    def close(self):
        with self.process, contextlib.suppress(psutil.NoSuchProcess):
            self.process.kill()
            if self.program is not None:
                self.program.kill()


def time_out_handler(desk, broker, handler, has_begun, afterwards=lambda: None):
    desk.declare(handler, effects=True, retry=Retry(attempts=1), timeout_s=10 * HANG_S, concurrency=1)
    with working(desk, broker) as worker:
        until(has_begun)
        time_out(worker)
        until(lambda: worker._slots.abandoned_threads.by_slot or desk.rows("id", "dead_letters"))
        afterwards()
        until(lambda: desk.rows("id", "dead_letters"))


@pytest.mark.parametrize("cleanup", ["none", "kill", "terminate", "psutil"])
def test_the_command_of_a_shell_ends(desk, broker, start_shell, cleanup):
    shells = []

    def handler(event, ctx):
        shell = start_shell().begin_command()
        try:
            shells.append(shell)
            until(lambda: False)
        finally:
            if cleanup != "none":
                (psutil.Process(shell.process.pid).kill if cleanup == "psutil" else getattr(shell.process, cleanup))()
                shell.process.wait()

    time_out_handler(desk, broker, handler, lambda: shells)
    until(shells[0].has_command_ended)


@pytest.mark.parametrize("kills_shell", [False, True])
def test_a_command_that_begins_after_the_timeout_ends(desk, broker, start_shell, kills_shell):
    shells = []

    def handler(event, ctx):
        shell = start_shell()
        try:
            shells.append(shell)
            until(lambda: False)
        finally:
            shell.begin_command()
            if kills_shell:  # as subprocess.run does
                shell.process.kill()
                shell.process.wait()

    time_out_handler(desk, broker, handler, lambda: shells)
    until(shells[0].has_command_ended)


def test_a_program_ends_if_the_timeout_expires_during_a_call_of_once(desk, broker, start_shell):
    shells, is_calling, may_return = [], threading.Event(), threading.Event()

    def handler(event, ctx):
        shells.append(start_shell().begin_command())
        ctx.once("charge", lambda key: is_calling.set() or may_return.wait(HANG_S), result=bool)

    time_out_handler(desk, broker, handler, is_calling.is_set, may_return.set)
    until(shells[0].has_command_ended)


def test_the_program_of_an_earlier_message_keeps_running(desk, broker, start_shell):
    shells, runs = [], []

    def handler(event, ctx):
        if not shells:
            shells.append(start_shell().begin_command())
        else:
            shells[0].process.send_signal(0)
        runs.append(event)
        until(lambda: len(runs) == 1)

    publish(broker, desk, [("2", "a")])
    time_out_handler(desk, broker, handler, lambda: len(runs) == 2)
    assert shells[0].has_survived()


def test_no_program_is_killed_if_those_of_earlier_messages_could_not_be_listed(desk, broker, start_shell, monkeypatch):
    shells, runs = [], []

    def fail_between_runs(path, *arguments, open=os.open, **options):
        if len(runs) == 1 and str(path).endswith("/children"):
            raise OSError(errno.EMFILE, "Too many open files")
        return open(path, *arguments, **options)

    monkeypatch.setattr(os, "open", fail_between_runs)

    def handler(event, ctx):
        if not shells:
            shells.append(start_shell().begin_command())
        runs.append(event)
        until(lambda: len(runs) == 1)

    publish(broker, desk, [("2", "a")])
    time_out_handler(desk, broker, handler, lambda: len(runs) == 2)
    assert shells[0].has_survived()


@pytest.mark.parametrize("timeout", ["during the call", "after the call"])
def test_the_program_of_a_call_that_has_returned_keeps_running(desk, broker, start_shell, timeout):
    """The retry gets the stored result, and does not start the program again."""
    shells, is_waiting, may_return = [], threading.Event(), threading.Event()

    def launch(key):
        shells.append(start_shell().begin_command())
        if timeout == "during the call":
            is_waiting.set()
            may_return.wait(HANG_S)
        return True

    def handler(event, ctx):
        ctx.once("launch", launch, result=bool)
        is_waiting.set()
        until(lambda: False)

    time_out_handler(desk, broker, handler, is_waiting.is_set, may_return.set)
    assert shells[0].has_survived()


def test_the_program_of_a_call_that_has_failed_ends(desk, broker, start_shell):
    shells, is_waiting = [], threading.Event()

    def launch(key):
        shells.append(start_shell().begin_command())
        raise TimeoutError

    def handler(event, ctx):
        with contextlib.suppress(TimeoutError):
            ctx.once("launch", launch, result=bool, if_unknown="repeat")
        is_waiting.set()
        until(lambda: False)

    time_out_handler(desk, broker, handler, is_waiting.is_set)
    until(shells[0].has_command_ended)


def test_a_program_that_cleans_up_after_the_timeout_keeps_running(desk, broker, start_shell):
    shells, is_waiting = [], threading.Event()

    def handler(event, ctx):
        try:
            is_waiting.set()
            until(lambda: False)
        finally:
            shells.append(start_shell().begin_command())

    time_out_handler(desk, broker, handler, is_waiting.is_set)
    assert shells[0].has_survived()


def test_programs_are_listed_while_an_application_has_patched_open(desk):
    with mock.patch("builtins.open", mock.mock_open(read_data="Dear customer")) as patched:
        RunPrograms().end_run()
    assert not patched.called
