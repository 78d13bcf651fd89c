"""Consumes messages. This package has all threads of a worker; what they do with a message is in ``handling``.

    reader or poll thread ─▶ in_flight ─▶ a loan (slots) ─▶ pool thread, or task ─▶ handling
                                 ▲
            clock, heartbeat and maintenance threads (host)

"The poll thread" means whichever thread polls for a worker: its own, or the reader.
``docs/explanation/the-code.md`` shows which thread owns what.
"""

from bothends.worker.worker import Worker

__all__ = ["Worker"]
