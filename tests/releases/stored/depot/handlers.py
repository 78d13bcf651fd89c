"""Django's app imports this at the start."""

from bothends.django import service
from tests.releases.stored.depot import app

app.declare(service)
