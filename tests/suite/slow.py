"""The markers of the tests that plain ``pytest`` leaves out. ``pyproject.toml`` does that with ``-m "not slow"``."""

import pytest


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", 'slow: runs only with -m "" or -m slow')
    config.addinivalue_line("markers", "slow_except(*names): for a class that inherits its tests; all but these are slow")


def pytest_itemcollected(item: pytest.Function) -> None:
    if (marker := item.get_closest_marker("slow_except")) is None:
        return
    if unknown := [name for name in marker.args if not hasattr(item.cls, name)]:
        raise pytest.UsageError(f"{item.parent.nodeid} has no {unknown[0]}; correct its marker slow_except")
    if item.originalname not in marker.args:
        item.add_marker("slow")
