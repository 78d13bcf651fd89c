"""``bothends demo --trouble --web``: all of its trouble is mended by what the dashboard says, and it leaves nothing behind."""

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from bothends import cli
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow


@contextmanager
def demo(folder: Path, port: int) -> Iterator[Any]:
    environ = os.environ | {"TMPDIR": str(folder), "BOTHENDS_DATABASE_URL": f"sqlite:///{folder}/real.db"}
    with subprocess.Popen(
        [sys.executable, "-m", "bothends", "demo", "--trouble", "--web", "--port", str(port)],
        env=environ,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()
    assert [*folder.glob("shop-*"), *folder.glob("real.db")] == []


def read_up_to(process: Any, pattern: str) -> re.Match[str]:
    said = ""
    for line in process.stdout:
        said += line
        if found := re.search(pattern, line):
            return found
    pytest.fail(said)


def mend(client: httpx.Client) -> None:
    def get(path: str, **query: str) -> Any:
        return client.get(path, params=query).raise_for_status().json()

    def post(path: str, **values: Any) -> None:
        client.post(path, json=values).raise_for_status()

    status = get("status")
    assert {finding["kind"] for finding in status["findings"]} == {"dead_letters", "held_keys", "paused"}
    assert len(status["causes"]) == 3
    for cause in status["causes"]:
        assert all((cause["owner"], cause["runbook"], "shop.py" in cause["place"], cause["newest_age_s"] >= 3600))
        assert sum(cause["trend"][:-1]) == cause["count"]
        which = {"consumer": cause["consumer"], "fingerprint": cause["fingerprint"]}
        ids = [letter["id"] for letter in get("dead-letters", **which)["dead_letters"]]
        if "try again" in cause["error"]:
            plan = get("redrive", **which)
            post("jobs", **which, seen=plan["seen"], count=plan["count"])
        elif "discard it" in cause["error"]:
            post("dead-letters/discard", service="shop", ids=ids)
        else:
            for id in ids:
                letter = get(f"dead-letters/shop/{id}")
                assert "@example.org" not in str(letter)
                right, wrong = re.findall(r'"\w+"', letter["error"])
                post(f"dead-letters/shop/{id}/edit", body=letter["editable"].replace(wrong, right), then="redrive")
    until(lambda: max(consumer["lag"] for consumer in get("status")["consumers"]) >= 3600)
    post("consumer/resume", consumer="shop.bestsellers")
    until(lambda: get("health")["ok"], said=lambda: get("health"))


def test_an_operator_mends_everything_and_ctrl_c_cleans_up(tmp_path: Path) -> None:
    with demo(tmp_path, 0) as process:
        url, token = read_up_to(process, r"(http://\S+)/login\?token=(\S+)").groups()
        headers = {"Authorization": f"Bearer {token}"}
        with httpx.Client(base_url=f"{url}/api", headers=headers, timeout=HANG_S, trust_env=False) as api:
            mend(api)
        read_up_to(process, "All is well")
        os.killpg(process.pid, signal.SIGINT)
        assert (process.stdout.read(), process.wait(HANG_S)) == ("The shop is closed, and its files are removed.\n", 0)
        with pytest.raises(ProcessLookupError):
            os.killpg(process.pid, 0)


def test_a_port_that_is_taken_is_said(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, demo(tmp_path, taken.getsockname()[1]) as process:
        read_up_to(process, "error: cannot listen")
        assert process.wait(HANG_S) == 2


def test_the_trouble_demo_never_runs_on_a_server(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run(["demo", "--trouble", "--database", "postgresql://localhost/real"]) == 2
    assert "can be combined only with" in capsys.readouterr().err
