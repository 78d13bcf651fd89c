"""Slow crash suspects after SIGKILL. One crash is allowed, so a crash that is charged makes a dead letter."""

import subprocess
import sys

import pytest

from tests.engine.ownership.conftest import Site, let_pass
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


def status(site: Site) -> str:
    (site.folder / "seen.py").write_text(
        "from tests.engine.ownership import shop\nservice = shop.declare(shop.Options(['asking', 'sync']))\n"
    )
    return subprocess.run(
        [sys.executable, "-m", "bothends", "status", "seen"],
        cwd=site.folder,
        env=site.environment(),
        timeout=HANG_S,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    ).stdout


def test_a_slow_job_does_not_keep_other_consumers_waiting(site: Site) -> None:
    first = site.start("job", "sync", lease_s=2.0)
    site.until(lambda: site.runs("job"))
    first.die()
    site.start("job", "sync", lease_s=2.0)
    site.until(lambda: site.runs("job") == 2)
    site.send("sync")
    assert site.settled(1) == ([("sync", 1)], [])
    site.open_gates("job")
    site.until(lambda: ("job", 1) in site.effects())


def test_a_suspect_gets_the_reply_that_it_asks_for(site: Site) -> None:
    site.start("answering", relay=True)
    first = site.start("asking")
    site.begin("asking")
    first.die()
    site.open_gates("asking")
    site.start("asking")
    assert site.settled(1) == ([("asking", 1)], [])


def test_after_two_late_crashes_a_suspect_is_exclusive_for_its_whole_run(site: Site) -> None:
    """Each run of the suspect gets a reply before it counts as begun, also the last one."""
    site.start("answering", relay=True)
    worker = site.start("asking", "sync")
    site.begin("asking")

    def crash_and_run_again() -> None:
        nonlocal worker
        runs = site.runs("asking")
        worker.die()
        worker = site.start("asking", "sync")
        site.until(lambda: site.runs("asking") > runs or site.dead())

    for late in (1, 2):
        crash_and_run_again()
        site.send("sync", id=f"other-{late}")
        assert site.settled(late) == ([(f"other-{number + 1}", 1) for number in range(late)], [])
        assert "exclusively" not in status(site)
    crash_and_run_again()
    assert site.dead() == []
    site.send("sync", id="other-3")
    site.until(lambda: "shop.asking runs message 'asking' exclusively" in status(site))
    let_pass(4.0)  # more than a suspect's usual time alone
    assert site.runs("other-3") == 0
    crash_and_run_again()
    assert site.settled(4) == ([(f"other-{number}", 1) for number in (1, 2, 3)], [("asking", "worker_lost", 0)])
