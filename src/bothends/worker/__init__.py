"""Consumes messages. This package has all threads of a worker; what they do with a message is in ``handling``.

    poll thread (worker, crew) ─▶ monitor (in_flight) ─▶ handler threads ─▶ handling
                                        ▲
                        pulse and chores threads (host)

``docs/explanation/the-code.md`` shows which thread owns what.
"""

from bothends.worker.worker import Worker

__all__ = ["Worker"]
