"""A Django project's workers refuse an event version that has no upcaster."""

import pytest

from tests.django.project import EVENTS

pytestmark = pytest.mark.slow

HANDLERS = """
from bothends.django import service
from shop.events import OrderPlaced

service.consumer("stock").handle(OrderPlaced)(lambda placed: None)
"""


def test_a_version_without_an_upcaster_stops_the_start(project):
    project.write("shop/events.py", EVENTS.replace('"order.placed"', '"order.placed", version=2'))
    project.write("shop/handlers.py", HANDLERS)
    assert "order.placed has no upcaster from version 1 to 2" in project.manage("bothends", "run", status=2)
