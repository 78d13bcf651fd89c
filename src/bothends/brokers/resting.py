"""Defines how a subscription lets an idle worker wait more cheaply than by polling. It is not part of the broker contract."""

from abc import ABC, abstractmethod
from collections.abc import Callable


class RestingSubscription(ABC):
    """A subscription that can wait between two polls, while its worker has no record in flight and runs no retry."""

    @abstractmethod
    def rest(self, most_s: float, is_needed: Callable[[], bool]) -> bool:
        """Waits for up to ``most_s``, until a poll may have work or ``is_needed()`` is true. That function is called several
        times a second, on any thread. Returns True if the next poll need not wait. Errors of the broker are left to that poll.
        """
