"""Names of a run's schemas, topics and groups on shared servers."""

import secrets

APP = "bothends.demo.app"
SERVICES = ("orders", "inventory", "payments", "analytics")
TOPICS = ("orders", "payments")
CHARGE, CONFIRMED = "payments.charge", "analytics.confirmations"
CONSUMERS = {
    "inventory.stock": "orders",
    CHARGE: "orders",
    "analytics.revenue": "orders",
    CONFIRMED: "payments",
}
"""Each consumer and the topic that it reads."""


def new_run() -> str:
    """Returns a new run's name, short enough for a prefix of consumer groups (20 characters)."""
    return f"demo-{secrets.token_hex(4)}"


def topic_of(run: str, topic: str) -> str:
    return f"{run}.{topic}"


def schema_of(run: str, service: str) -> str:
    """Returns the name of the service's schema on PostgreSQL."""
    return f"{run}_{service}".replace("-", "_")
