"""Conformance suites: one for stores and one for brokers, for the adapters of this package and for those of others."""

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
