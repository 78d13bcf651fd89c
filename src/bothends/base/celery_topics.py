"""Names the topic under which a Celery call waits in the outbox."""

import re

from bothends.base.events import TOPIC_MAX
from bothends.core.message_names import CELERY_TOPICS

_NOT_IN_TOPICS = re.compile(r"[^A-Za-z0-9._-]")


def celery_topic(queue: str, task: str) -> str:
    """Returns ``celery.QUEUE.TASK``, with an underscore for each character that a topic cannot have."""
    return _NOT_IN_TOPICS.sub("_", f"{CELERY_TOPICS}{queue}.{task}")[:TOPIC_MAX]
