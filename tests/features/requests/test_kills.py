"""One request outlives three deaths: of its caller, of its server before the commit, and of its server after it."""

import asyncio
import signal
import subprocess

import pytest

from bothends import running
from tests.features.requests.bank import Deployment
from tests.features.requests.conftest import on
from tests.waiting import HANG_S, until


@pytest.mark.alone
@on("embedded")
def test_a_request_is_carried_out_once_and_its_answer_is_found_after_three_deaths(here: Deployment) -> None:
    with subprocess.Popen(here.program("ask"), stdin=subprocess.PIPE, text=True) as caller:
        try:
            print("[7, 3600]", file=caller.stdin, flush=True)
            with subprocess.Popen(here.program("die"), stdin=subprocess.PIPE) as server:
                try:
                    assert server.wait(HANG_S) == -signal.SIGKILL
                finally:
                    server.kill()
        finally:
            caller.kill()
    assert (here.holds(), here.sql(here.bank, "select 1 from {s}.outbox")) == ([], [])
    with subprocess.Popen(here.program("work"), stdin=subprocess.PIPE) as server:
        try:
            until(here.holds)
        finally:
            server.kill()

    async def ask_again() -> int:
        async with running(here.shop), running(here.bank):
            return await here.ask(7)

    assert (asyncio.run(ask_again()), here.holds()) == (7, [7])
