"""Finds the settings of topics and subscriptions by which events do not arrive, or arrive changed."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from google.protobuf.unknown_fields import UnknownFieldSet

from bothends.core.risks import ConfigurationRisk

_BIGTABLE_CONFIG = 27
"""The protobuf field number of a subscription's ``bigtable_config``, which older SDKs do not know."""
_REGIONAL = re.compile(r"([a-z0-9-]+)-pubsub\.googleapis\.com:\d+|pubsub\.([a-z0-9-]+)\.rep\.googleapis\.com:\d+")
_TRANSFORM = ConfigurationRisk("warning", "transform", "a message transform can change or drop events", "remove it")


def exports(subscription: Any) -> bool:
    """Returns whether a subscription, as a plain protocol buffer, sends its messages somewhere and cannot be pulled. Each kind
    has a field ``*_config``, whose first field is the destination."""
    return any(
        field.name.endswith("_config") and any(inner.number == 1 for inner, _ in config.ListFields())
        for field, config in subscription.ListFields()
    ) or any(field.field_number == _BIGTABLE_CONFIG and field.data for field in UnknownFieldSet(subscription))


def _transforms(resource: Any) -> bool:
    return any(not transform.disabled for transform in resource.message_transforms)


def topic_risks(topic: Any, endpoint: str) -> Iterator[ConfigurationRisk]:
    if _transforms(topic):
        yield _TRANSFORM
    if topic.schema_settings.schema:
        yield ConfigurationRisk(
            "warning",
            "topic-schema",
            f"it refuses events that do not fit {topic.schema_settings.schema}, and those hold their keys in the outbox",
            "see that the schema fits every type of this topic",
        )
    if topic.kms_key_name:
        yield ConfigurationRisk(
            "unknown",
            "kms-key",
            f"while Pub/Sub cannot use {topic.kms_key_name}, it takes and delivers nothing, and waiting events expire",
            "keep the key enabled, and give Pub/Sub's service agent the role cloudkms.cryptoKeyEncrypterDecrypter",
        )
    allowed = list(topic.message_storage_policy.allowed_persistence_regions)
    region = (match[1] or match[2]) if (match := _REGIONAL.fullmatch(endpoint)) else None
    if topic.message_storage_policy.enforce_in_transit and allowed and region not in allowed:
        yield ConfigurationRisk(
            "warning" if region is None else "error",
            "storage-region",
            f"it takes and delivers events only in {', '.join(allowed)}, and the URL leads to {region or 'an unknown region'}",
            f"write {allowed[0]}-pubsub.googleapis.com as the URL's host",
        )


def subscription_risks(subscription: Any) -> Iterator[ConfigurationRisk]:
    if subscription.dead_letter_policy.dead_letter_topic:
        yield ConfigurationRisk(
            "warning",
            "dead-letter-policy",
            "Pub/Sub takes a message out, and later ones of its key overtake it",
            "remove the policy: bothends keeps dead letters in your database",
        )
    if "expiration_policy" not in subscription or subscription.expiration_policy.ttl:
        yield ConfigurationRisk(
            "warning",
            "expiration",
            "Pub/Sub deletes the subscription with its messages when it is not used",
            "set its expiration period to never",
        )
    if subscription.filter:
        yield ConfigurationRisk(
            "warning", "filter", f"it drops events that do not match {subscription.filter}", "see that all handled types match"
        )
    if _transforms(subscription):
        yield _TRANSFORM
