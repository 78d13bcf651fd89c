"""Refuses to start a saga that would stop reading the topic in which its steps are answered. The steps would time out, and
never be undone."""

from bothends.base.codecs.requests import is_reply_topic
from bothends.core.display import amount
from bothends.errors import ConfigError
from bothends.service import Consumer
from bothends.stores.consumers import WORKER_GONE_S, StoredConsumer, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.sagas.operations import count_open
from bothends.stores.steps import Steps


def check_reply_topic(admin: AdminSteps, consumer: Consumer, own: StoredConsumer) -> Steps[None]:
    """Raises ConfigError if a saga has changed its reply topic while it has open instances or a live worker. ``own`` is the
    consumer's row before this start."""
    dropped = [topic for topic in own.topics if is_reply_topic(topic) and topic not in consumer.topics]
    if not dropped or consumer.own_topic in own.topics:
        return
    if count := (yield from count_open(admin, own.id)):
        why = amount(count, "open instance")
    elif consumer.own_topic and any(age_s <= WORKER_GONE_S for age_s in (yield from seen(admin, "worker", own.id)).values()):
        why = "a live worker"
    else:
        return
    raise ConfigError(
        f"saga {consumer.name} has {why}, whose answers nobody would read; declare it with replies={dropped[0]!r}. To change "
        f"the reply topic, wait until `bothends sagas list` shows none, and stop its workers for {WORKER_GONE_S:.0f} seconds"
    )
