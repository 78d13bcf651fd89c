"""Says what must exist at AWS: names, attributes, the policy of a queue, and the least rights. Also judges whether a queue's
policy lets a topic send to it. If it does not, SNS confirms each event and drops it.

Each part of a policy's statement applies (True), does not (False), or depends on what only AWS knows (None).
"""

import hashlib
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from bothends.base.events import queue_of
from bothends.brokers.contract import Resource
from bothends.brokers.queue.contract import ConsumerQueueId

KEEP_S = 14 * 86_400
TOPIC = {"FifoTopic": "true", "FifoThroughputScope": "MessageGroup"}
RAW = {"RawMessageDelivery": "true"}
_PLAIN = re.compile(r"[A-Za-z0-9.]+(-[A-Za-z0-9.]+)*")
_HASHED = re.compile(r"-[0-9a-f]{12}$")
_TOPIC_MAX, _GROUP_PART_MAX, _TOPIC_PART_MAX = 251, 36, 37
"""With ``--`` and ``.fifo`` a topic has at most 256 characters, and a queue 80."""
_READING = (
    "sqs:GetQueueUrl",
    "sqs:GetQueueAttributes",
    "sqs:ReceiveMessage",
    "sqs:ChangeMessageVisibility",
    "sqs:DeleteMessage",
)
_SNS = "sns.amazonaws.com"
_ARN_COLONS = 5

_Applies = bool | None


def _part(name: str, most: int) -> str:
    """Converts a name into a part of an SNS or SQS name, of at most ``most`` characters. AWS allows no dots, so they become
    ``_``. A name that is too long, or could then collide with another, gets a hash."""
    if len(name) <= most and _PLAIN.fullmatch(name) and not _HASHED.search(name):
        return name.replace(".", "_")
    return f"{re.sub('[^A-Za-z0-9]', '_', name)[: most - 13]}-{hashlib.sha256(name.encode()).hexdigest()[:12]}"


def topic_name(topic: str) -> str:
    return f"{_part(topic, _TOPIC_MAX)}.fifo"


def group_prefix(group: str) -> str:
    return f"{_part(group, _GROUP_PART_MAX)}--"


def queue_name(place: ConsumerQueueId) -> str:
    foreign = queue_of(place.topic)
    return f"{group_prefix(place.group)}{_part(place.topic, _TOPIC_PART_MAX)}.fifo" if foreign is None else foreign


def statement(topic_arn: str, queue_arn: str) -> dict[str, Any]:
    """Returns the statement for a queue's policy that lets the SNS topic send to it. Without it, SNS confirms events and
    delivers none."""
    return {
        "Effect": "Allow",
        "Principal": {"Service": "sns.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Resource": queue_arn,
        "Condition": {"ArnEquals": {"aws:SourceArn": topic_arn}},
    }


def queue_attributes(topic_arn: str, queue_arn: str) -> dict[str, str]:
    return {
        "FifoQueue": "true",
        "DeduplicationScope": "messageGroup",
        "FifoThroughputLimit": "perMessageGroupId",
        "MessageRetentionPeriod": str(KEEP_S),
        "Policy": json.dumps({"Version": "2012-10-17", "Statement": [statement(topic_arn, queue_arn)]}),
    }


def resources(topic: str, groups: Sequence[str], arn: Callable[[str, str], str]) -> list[Resource]:
    age = {"cloudwatch:GetMetricStatistics": "*"}
    if (foreign := queue_of(topic)) is not None:
        rights = dict.fromkeys(_READING, arn("sqs", foreign)) | age
        return [Resource("rights", f"worker of {group}", rights) for group in groups]
    topic_arn = arn("sns", topic_name(topic))
    required = [
        Resource("SNS topic", topic_name(topic), dict(TOPIC)),
        Resource("rights", "relay", dict.fromkeys(("sns:Publish", "sns:GetTopicAttributes"), topic_arn)),
    ]
    for group in groups:
        name = queue_name(ConsumerQueueId(group, topic))
        queue_arn = arn("sqs", name)
        inspect_actions = ("sns:GetTopicAttributes", "sns:ListSubscriptionsByTopic", "sns:GetSubscriptionAttributes")
        rights = dict.fromkeys((*_READING, "sqs:ListQueueTags", "sqs:TagQueue"), queue_arn)
        required += [
            Resource("SQS queue", name, queue_attributes(topic_arn, queue_arn)),
            Resource("SNS subscription", name, {"TopicArn": topic_arn, "Protocol": "sqs", "Endpoint": queue_arn} | RAW),
            Resource("rights", f"worker of {group}", rights | dict.fromkeys(inspect_actions, topic_arn) | age),
        ]
    return required


class SqsPolicySendVerdict(NamedTuple):
    """Whether a queue's policy allows a topic to send, and whether it denies that. None means that only AWS can tell."""

    allowed: _Applies
    denied: _Applies


def judge_policy(policy: str, topic_arn: str, queue_arn: str) -> SqsPolicySendVerdict:
    """Evaluates whether a queue's JSON policy lets the SNS topic send to it. Never raises: for a policy that it cannot parse,
    both results are None."""
    try:
        statements = _listed(json.loads(policy or "{}").get("Statement", []))
        allowed, denied = (
            _any(_applies(statement, topic_arn, queue_arn) for statement in statements if statement["Effect"] == effect)
            for effect in ("Allow", "Deny")
        )
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        return SqsPolicySendVerdict(None, None)
    return SqsPolicySendVerdict(allowed, denied)


def with_statement(policy: str, statement: Mapping[str, Any]) -> str:
    """Returns the JSON ``policy`` with ``statement`` added. ``policy`` must be empty, or one that SQS has accepted."""
    document = json.loads(policy or '{"Version": "2012-10-17"}')
    return json.dumps(document | {"Statement": [*_listed(document.get("Statement", [])), statement]})


def _applies(statement: Mapping[str, Any], topic_arn: str, queue_arn: str) -> _Applies:
    _, _, _, region, account, _ = topic_arn.split(":")
    request = {
        "aws:sourcearn": topic_arn,
        "aws:sourceaccount": account,
        "aws:sourceowner": account,
        "aws:securetransport": "true",
        "aws:principalisawsservice": "true",
        "aws:principalservicename": _SNS,
    }
    return _all(
        [
            _element(statement, "Principal", lambda principal: _is_sns(principal, region), missing=False),
            _element(statement, "Action", lambda action: _like("sqs:sendmessage", action.lower()), missing=False),
            _element(statement, "Resource", lambda resource: _is_queue(queue_arn, resource), missing=None),
            *(
                _condition(operator, request.get(key.lower()), _listed(values))
                for operator, keys in statement.get("Condition", {}).items()
                for key, values in keys.items()
            ),
        ]
    )


def _element(statement: Mapping[str, Any], name: str, matches: Callable[[Any], _Applies], *, missing: _Applies) -> _Applies:
    if name in statement:
        return _any(map(matches, _listed(statement[name])))
    return _not(_any(map(matches, _listed(statement[f"Not{name}"])))) if f"Not{name}" in statement else missing


def _is_sns(principal: Any, region: str) -> _Applies:
    """Returns whether a policy's principal includes the SNS service, or None if unknown. An account as the principal covers its
    users and roles, but no service."""
    if principal == "*" or "*" in _listed(principal.get("AWS", [])):
        return True
    services = _listed(principal.get("Service", []))
    if _SNS in services:
        return True
    return None if {f"sns.{region}.amazonaws.com", f"{_SNS}.cn"}.intersection(services) else False


def _is_queue(arn: str, resource: str) -> _Applies:
    """Returns whether a policy's ``resource`` matches the queue's ARN. Returns None for the older form ``/ACCOUNT/NAME``,
    because AWS does not say whether that still counts."""
    path = "/".join(arn.split(":")[4:])
    return None if _like(path, resource.removeprefix("/")) and "/" in resource else _like(arn, resource)


def _condition(operator: str, actual: str | None, values: list[Any]) -> _Applies:
    """Evaluates one condition of a policy against the request's ``actual`` value, or returns None if that is not possible. Each
    known key has one value, so the operator's set prefix and its ``IfExists`` suffix change nothing."""
    name = operator.rpartition(":")[2].removesuffix("IfExists")
    compare = _OPERATORS.get(name.replace("Not", ""))
    if actual is None or compare is None:
        return None
    matches = _any(None if "${" in str(value) else compare(actual, str(value)) for value in values)
    return _not(matches) if "Not" in name else matches


def _like(text: str, pattern: str) -> _Applies:
    """Matches ``text`` against a policy pattern, in which only ``*`` and ``?`` are wildcards. Returns None if the pattern has a
    ``${...}`` variable."""
    return None if "${" in pattern else fnmatchcase(text, pattern.replace("[", "[[]"))


def _arn_like(arn: str, pattern: str) -> _Applies:
    """Matches an ARN against a policy pattern. Returns None for a matching pattern of fewer than six parts, other than ``*``:
    AWS compares the parts one by one, and does not say what a shorter pattern means."""
    matches = _like(arn, pattern)
    return None if matches and pattern != "*" and pattern.count(":") < _ARN_COLONS else matches


_OPERATORS: dict[str, Callable[[str, str], _Applies]] = {
    "ArnEquals": _arn_like,
    "ArnLike": _arn_like,
    "StringLike": _like,
    "StringEquals": lambda actual, value: actual == value,
    "StringEqualsIgnoreCase": lambda actual, value: actual.lower() == value.lower(),
    "Bool": lambda actual, value: actual == value.lower(),
    "Null": lambda _, value: value.lower() == "false",
}


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _not(applies: _Applies) -> _Applies:
    return None if applies is None else not applies


def _any(parts: Iterable[_Applies]) -> _Applies:
    results = set(parts)
    return True if True in results else None if None in results else False


def _all(parts: Iterable[_Applies]) -> _Applies:
    return _not(_any(map(_not, parts)))
