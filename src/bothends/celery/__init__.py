"""Guards both ends of a Celery application, which keeps its workers, its beat and its broker.

Calls are stored in the outbox, and the relay publishes them. Celery's workers drop the duplicates that a killed relay sends,
and store failed tasks as dead letters. A task with ``inbox=True`` also takes effect only once.
"""

from importlib.util import find_spec

from bothends.errors import MissingExtra

if find_spec("celery") is None:
    raise MissingExtra("bothends.celery", "celery")

from bothends.celery.installation import install
from bothends.celery.transactions import use_transaction

__all__ = ["install", "use_transaction"]
