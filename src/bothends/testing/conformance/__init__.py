"""Conformance test suites for store and broker adapters, both built-in and third-party."""

import pytest

_SUITES = (
    "bench",
    "brokers",
    "causes",
    "effects",
    "groups",
    "held",
    "inboxes",
    "members",
    "neighbours",
    "operators",
    "outboxes",
    "queue_brokers",
    "queues",
    "relays",
    "sequences",
    "stores",
    "topics",
)
pytest.register_assert_rewrite(*(f"{__name__}.{suite}" for suite in _SUITES))
