"""Handlers that hang, or raise what is hard to describe: each is charged, and the process and the database stay usable."""

import pytest

from tests.engine.ownership.conftest import BOTH, Site


@pytest.mark.slow
@pytest.mark.parametrize("does", ["raise a huge text", "raise no text", "fail slowly"])
def test_each_run_is_charged_however_it_fails(site: Site, does: str) -> None:
    site.start(*BOTH, attempts=3)
    for consumer in BOTH:
        site.send(consumer, does)
    site.until(lambda: len(site.dead()) == 2 or max(map(site.runs, BOTH)) > 3)
    assert [site.runs(id) for id in BOTH] == [3, 3]
    assert (site.effects(), site.dead()) == ([], [(id, "handler_error", 3) for id in BOTH])


@pytest.mark.slow
def test_four_stuck_handlers_do_not_end_the_applications_process(site: Site) -> None:
    application = site.start("sync", timeout_s=1.0, attempts=100)
    stuck = [f"stuck-{number}" for number in range(4)]
    for id in stuck:
        site.send("sync", "ignore the interrupt", id)
    [problem] = site.until(application.problems)
    assert "shop.sync" in problem
    assert "stuck" in problem
    site.until(lambda: "too_many_handlers_stuck" in site.output())  # another thread logs it
    site.send("sync", id="next")
    site.open_gates(*stuck)
    effects, dead = site.settled(5)
    assert ([id for id, _ in effects], dead) == (["next", *stuck], [])
    site.until(lambda: not application.problems())


@pytest.mark.parametrize("does", ["wait", "sleep in the database"])
def test_a_handler_that_timed_out_loses_its_locks(site: Site, does: str) -> None:
    site.start(*BOTH, timeout_s=1.0, lease_s=60.0)
    for consumer in BOTH:
        site.send(consumer, does)
    assert site.settled(2) == ([], [(id, "handler_timeout", 1) for id in BOTH])
    site.until(lambda: site.unlocked() == BOTH)
    assert site.ended_sessions()[1] == 0, "only the server's own timeout has freed them"
