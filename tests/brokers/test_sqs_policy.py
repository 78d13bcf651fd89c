"""Which policies let SNS deliver. The emulator delivers whatever the policy says, so these cases follow IAM's documentation."""

import json

import pytest

from bothends.brokers.sqs.layout import judge_policy, statement

ACCOUNT = "123456789012"
TOPIC, QUEUE = f"arn:aws:sns:eu-west-1:{ACCOUNT}:shop_events.fifo", f"arn:aws:sqs:eu-west-1:{ACCOUNT}:stock--shop_events.fifo"
OURS = statement(TOPIC, QUEUE)


def when(operator, value, key="aws:SourceArn"):
    return {"Condition": {operator: {key: value}}}


def verdict(*changes):
    statements = [{name: value for name, value in (OURS | one).items() if value is not None} for one in changes]
    return judge_policy(json.dumps({"Statement": statements}), TOPIC, QUEUE)


@pytest.mark.parametrize(
    ("change", "allowed"),
    [
        ({}, True),
        ({"Principal": "*", "Condition": None}, True),
        ({"Principal": {"AWS": ["*"]}}, True),
        ({"Principal": {"Service": ["s3.amazonaws.com", "sns.amazonaws.com"]}}, True),
        ({"Principal": {"Service": "s3.amazonaws.com"}}, False),
        ({"Principal": {"AWS": f"arn:aws:iam::{ACCOUNT}:root"}}, False),
        ({"Principal": None}, False),
        ({"Principal": {"Service": "sns.eu-west-1.amazonaws.com"}}, None),
        ({"Action": ["sqs:GetQueueUrl", "SQS:Send*"]}, True),
        ({"Action": "sqs:ReceiveMessage"}, False),
        ({"Action": None, "NotAction": "sqs:Delete*"}, True),
        ({"Action": None, "NotAction": "*"}, False),
        ({"Resource": "arn:aws:sqs:*:*:stock--*.fif?"}, True),
        ({"Resource": QUEUE.replace("stock", "mails")}, False),
        ({"Resource": QUEUE.replace("stock", "Stock")}, False),
        ({"Resource": QUEUE.replace("stock", "[s]tock")}, False),
        ({"Resource": TOPIC}, False),
        ({"Resource": f"/{ACCOUNT}/stock--shop_events.fifo"}, None),
        ({"Resource": None, "NotResource": QUEUE}, False),
        ({"Resource": "arn:aws:sqs:*:${aws:SourceAccount}:*"}, None),
        (when("ArnEquals", f"arn:aws:sns:*:{ACCOUNT}:shop_*", "AWS:sourcearn"), True),
        (when("ForAnyValue:ArnLikeIfExists", ["other", TOPIC]), True),
        (when("ArnLike", "arn:aws:sns:*"), None),
        (when("ArnEquals", f"{TOPIC}2"), False),
        (when("ArnNotEquals", TOPIC), False),
        (when("StringLike", "*:shop_*"), True),
        (when("StringEquals", "*:shop_*"), False),
        (when("StringNotEqualsIgnoreCase", TOPIC.upper()), False),
        (when("StringEquals", int(ACCOUNT), "aws:SourceAccount"), True),
        (when("StringEquals", "210987654321", "aws:SourceOwner"), False),
        (when("Null", "true"), False),
        (when("StringEquals", "o-1", "aws:SourceOrgID"), None),
        (when("StringEquals", "o-1", "aws:SourceOrgID") | {"Action": "sqs:PurgeQueue"}, False),
        (when("NewOperator", TOPIC), None),
    ],
    ids=str,
)
def test_a_statement_allows_only_if_all_its_parts_match(change, allowed):
    assert verdict(change) == (allowed, False)


@pytest.mark.parametrize(
    ("change", "denied"),
    [
        ({}, True),
        ({"Principal": "*", "Action": "sqs:*"} | when("Bool", False, "aws:SecureTransport"), False),
        ({"Principal": "*"} | when("ArnNotEquals", [TOPIC, "other"]), False),
        ({"Principal": "*"} | when("ArnNotEquals", "other"), True),
        ({"Principal": "*"} | when("StringNotEquals", "vpce-1", "aws:SourceVpce"), None),
        ({"Principal": None, "NotPrincipal": {"Service": "sns.amazonaws.com"}}, False),
    ],
    ids=str,
)
def test_a_denial_counts_beside_an_allowance(change, denied):
    assert verdict({}, change | {"Effect": "Deny"}) == (True, denied)


def test_parts_of_different_statements_do_not_add_up():
    assert verdict({"Resource": f"{QUEUE}2"}, when("ArnEquals", f"{TOPIC}2")).allowed is False


@pytest.mark.parametrize("policy", ["{", "[]", '{"Statement": [1]}', '{"Statement": {}}', "[" * 100_000], ids=range(5))
def test_of_a_policy_that_is_not_understood_nothing_is_known(policy):
    assert judge_policy(policy, TOPIC, QUEUE) == (None, None)
