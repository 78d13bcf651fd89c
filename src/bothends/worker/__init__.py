"""Consumes messages. This package has all threads of a worker; what they do with a message is in ``handling``.

    poll thread (worker, thread_pool) ─▶ in_flight, under its lock ─▶ handler threads ─▶ handling
                                              ▲
                             heartbeat and maintenance threads (host)

``docs/explanation/the-code.md`` shows which thread owns what.
"""

from bothends.worker.worker import Worker

__all__ = ["Worker"]
