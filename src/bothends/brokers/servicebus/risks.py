"""Finds the settings of a topic, subscription or queue that can break a promise. Another tool may have made the entity."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import Any

from azure.servicebus.management import TrueRuleFilter

from bothends.core.risks import ConfigurationRisk

FOREVER = timedelta(days=10_000_000)
"""The service writes "never" as 10,675,199 days."""
DUPLICATE_WINDOW = timedelta(minutes=10)


def disorder_of(name: str, topic: Any) -> ConfigurationRisk | None:
    """Returns the risk of a topic that may pass its messages on in any order, even to sessions."""
    if topic.support_ordering is not False:
        return None
    fix = "set SupportOrdering to true on the topic"
    return ConfigurationRisk("warning", "servicebus-ordering", f"{name} can change the order of a key's events", fix)


def topic_risks(name: str, settings: Any, message_bytes: int) -> Iterator[ConfigurationRisk]:
    yield from _idle_deletion(name, settings)
    if settings.enable_partitioning:
        yield ConfigurationRisk(
            "error",
            "servicebus-partitioned",
            f"{name} is partitioned, and refuses batches of several keys",
            "create it without partitioning",
        )
    if settings.enable_express:
        yield ConfigurationRisk(
            "error", "servicebus-express", f"{name} confirms messages before it has stored them", "set EnableExpress to false"
        )
    if disorder := disorder_of(name, settings):
        yield disorder
    window = settings.duplicate_detection_history_time_window
    if settings.requires_duplicate_detection and window and window > DUPLICATE_WINDOW:
        yield ConfigurationRisk(
            "warning",
            "servicebus-duplicate-window",
            f"for {window}, {name} confirms and drops an exact copy of an event, also one that you publish again on purpose",
            "set DuplicateDetectionHistoryTimeWindow to ten minutes",
        )
    if (kilobytes := settings.max_message_size_in_kilobytes) and kilobytes * 1024 < message_bytes:
        yield ConfigurationRisk(
            "warning",
            "servicebus-message-size",
            f"{name} takes {kilobytes} KB, and the URL allows {message_bytes} bytes, so `add` accepts events that it refuses",
            "lower message_bytes in the URL, or raise MaxMessageSizeInKilobytes",
        )


def queue_risks(name: str, settings: Any, counts: Any, rules: Sequence[Any]) -> Iterator[ConfigurationRisk]:
    """Yields the risks in the settings of a Service Bus queue or subscription. ``rules`` are the filter rules, if it is a
    consumer's own subscription."""
    yield from _idle_deletion(name, settings)
    if counts.dead_letter_message_count:
        yield ConfigurationRisk(
            "warning",
            "servicebus-dead-letters",
            f"the service has moved {counts.dead_letter_message_count} messages of "
            f"{name} to its own dead-letter queue, which bothends does not read",
            "send them again, with a session id",
        )
    if settings.forward_dead_lettered_messages_to:
        yield ConfigurationRisk(
            "warning",
            "servicebus-forwarded-dead-letters",
            f"what the service takes out of {name} goes to {settings.forward_dead_lettered_messages_to}, "
            "where bothends does not count it",
            "watch that queue, or remove ForwardDeadLetteredMessagesTo",
        )
    filters = [rule.filter for rule in rules]
    if filters and not any(
        isinstance(rule_filter, TrueRuleFilter) or getattr(rule_filter, "sql_expression", "") == "1=1"
        for rule_filter in filters
    ):
        yield ConfigurationRisk(
            "warning",
            "servicebus-filter",
            f"{name} gets only the events that its rules select",
            "add a rule with the filter 1=1, unless the consumer needs no others",
        )
    if any(rule.action for rule in rules):
        yield ConfigurationRisk(
            "warning",
            "servicebus-action",
            f"a rule of {name} has an action, which can change an event's key and headers",
            "remove the action, unless it only adds properties",
        )


def _idle_deletion(name: str, settings: Any) -> Iterator[ConfigurationRisk]:
    if (settings.auto_delete_on_idle or FOREVER) < FOREVER:
        yield ConfigurationRisk(
            "error",
            "servicebus-auto-delete",
            f"the service deletes {name} with its messages after {settings.auto_delete_on_idle} without use",
            "remove AutoDeleteOnIdle",
        )
