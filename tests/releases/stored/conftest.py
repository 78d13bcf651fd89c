import os
import sys

import pytest

from tests.releases.listed import RELEASES
from tests.releases.stored.taking_over import TakeOver
from tests.waiting import HANG_S


def slow_except_latest(releases):
    """Returns the releases as parameters of a test."""
    return [pytest.param(one, id=str(one), marks=() if one == RELEASES[-1] else pytest.mark.slow) for one in releases]


@pytest.fixture
def take_over(monkeypatch, capsys):
    """Enters a site that a release has left, and returns its ``TakeOver``."""

    def enter(site):
        for name in [name for name in os.environ if name.startswith("BOTHENDS_") and not name.startswith("BOTHENDS_TEST_")]:
            monkeypatch.delenv(name)
        for name, value in site.variables().items():
            monkeypatch.setenv(name, value)
        monkeypatch.chdir(site.folder)
        monkeypatch.syspath_prepend(site.folder)
        return TakeOver(site, capsys)

    monkeypatch.setattr("bothends.admin.console._PING_S", HANG_S)  # a slow machine is no broker that is away
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    yield enter
    sys.modules.pop("shop", None)
