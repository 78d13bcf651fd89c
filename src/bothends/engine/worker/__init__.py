"""Consumes messages. This package contains all threads of a worker; what they do with a message is in ``handling``.

"The poll thread" means whichever thread polls the broker for a worker: the worker's own, or the shared one in ``reader.py``.
``docs/explanation/the-code.md`` shows which thread owns what.

    reader or poll thread ─▶ in_flight ─▶ a loan (slots) ─▶ pool thread, or asyncio task ─▶ handling
                                 ▲
            clock, heartbeat and maintenance threads (host)
"""

from bothends.engine.worker.worker import Worker

__all__ = ["Worker"]
