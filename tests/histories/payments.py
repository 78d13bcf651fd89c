"""The payments of a history: ``stock`` charges them at a provider with ``ctx.once``. Only a payment's step deploys it."""

from dataclasses import dataclass, field
from functools import partial

from bothends import Permanent, Retry, event
from bothends.base.codecs import manifests
from tests.histories.clock import HOUR_S

TOPIC = "invoices"
TOPICS = [TOPIC, manifests.topic_for(TOPIC)]
CONSUMER, RENAMED_CONSUMER = CONSUMERS = ("stock.charges", "stock.new-charges")
RECEIPTS = "receipts (label text)"
"""The table of ``stock`` in which the handler writes a row for each charge that it knows of."""
CASES = ("cancelled", "rejected", "charged", "uncharged")
"""The first call of each payment times out. The retry of the first two does not reach the call: it returns, or fails for good.
That of the others asks the provider, which refuses to answer. Only the last one's call has moved no money."""


@event("invoice.due", key="key", topic=TOPIC)
@dataclass
class Due:
    key: str


@event("invoice.filed", key="key", topic=TOPIC)
@dataclass
class Filed:
    """Keeps the consumer on its topic in a release without a handler for ``Due``."""

    key: str


@dataclass
class Payment:
    """The provider's record of one payment, and what the operator has learned of it."""

    key: str
    case: str
    idempotency_key: str | None = None
    """That of the call which has timed out."""
    charges: int = 0
    """How often money has moved. The provider does not detect a repeat."""
    is_reported: bool = False
    """Whether an ``outcome_unknown`` dead letter, or a command that has ended the message, has named the call."""
    restores: list = field(default_factory=list)
    """For each restore of ``stock`` since the call, whether the backup was older than the call."""

    def charge(self, idempotency_key):
        is_first = self.idempotency_key is None
        self.charges += not (is_first and self.case == "uncharged")
        if is_first:
            self.idempotency_key = idempotency_key
            raise TimeoutError("the provider does not answer")
        return self.key


def _look_up(payment, idempotency_key):
    raise Permanent(f"the provider refuses to look up {payment.key}")


def declare(module, release, payments, inbox_keep):
    """Releases rename this consumer with ``orders``, and remove or rename its handler with ``refund``."""
    vars(module).update(Due=Due, Filed=Filed)
    consumer = module.stock.consumer(
        release.cashier.removeprefix("stock."),
        aliases=["charges"] if release.cashier == RENAMED_CONSUMER else [],
        inbox_keep=inbox_keep,
        retry=Retry(first_s=HOUR_S, cap_s=HOUR_S),
        concurrency=1,
    )

    def pay(due, ctx):
        payment = payments[due.key]
        if payment.idempotency_key and payment.case == "cancelled":
            return
        if payment.idempotency_key and payment.case == "rejected":
            raise Permanent("the order is cancelled")
        receipt = ctx.once("charge", payment.charge, result=str, if_unknown=partial(_look_up, payment))
        ctx.begin()
        ctx.connection.execute(f"insert into receipts values ('{receipt}')")

    pay.__qualname__ = f"pay{release.suffix}"
    consumer.handle(Filed)(lambda filed, ctx: None)
    if release.consumer_of("refund"):
        consumer.handle(Due, effects=True)(pay)
