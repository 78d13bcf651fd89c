"""Decides whether a message may end while one of its ``ctx.once`` calls is *open*, which means that its outcome is unknown.

Only a result, ``NOT_DONE`` or an operator closes a call. Otherwise the message becomes a dead letter with the reason
``outcome_unknown``, however it would have ended. There are two exceptions:

- A handler that catches the exception which says that its own call's outcome is unknown, and then succeeds, has decided.
- An event that fails for good in a call with ``if_unknown="repeat"`` keeps its reason, so that a bounced email does not block
  its address. A command gets no such exception, because its caller would be told that it has failed.
"""

import shlex
from collections.abc import Container
from dataclasses import dataclass, field

from bothends.core.consuming import OutcomeUnknown
from bothends.core.effect_states import IfUnknown

UNFIT = "its result does not fit result=: "
"""The prefix of the stored error if a call has returned, but its result could not be encoded."""
_QUOTED_MAX = 300


class UnresolvedCall(OutcomeUnknown):
    """A message would have ended with an open call that another attempt may still resolve, for example with its lookup
    function. Unlike a call that is held, it does not need an operator's decision before a redrive."""


class EventsNotEmittedAgain(OutcomeUnknown):
    """A retry has ended without an event that another thread may have emitted for the function of a completed call."""


def lacks_events(error: str) -> bool:
    """Returns whether a stored error describes an ``EventsNotEmittedAgain``."""
    return error.startswith(f"{EventsNotEmittedAgain.__name__}:")


def needs_decision(reason: str, error: str) -> bool:
    """Returns whether a dead letter with this reason and error can be redriven only with decisions about its open calls."""
    return reason == "outcome_unknown" and not error.startswith(f"{UnresolvedCall.__name__}:")


def describe_open_call(name: str, key: str) -> str:
    return f"it is unknown whether {name!r} (key {key}) took effect"


@dataclass(slots=True)
class OpenCall:
    """A ``ctx.once`` call that may or may not have taken effect."""

    name: str
    key: str
    error: str = ""
    """What the call has ended with, redacted. Empty if it is still running, or if its process died."""
    policy: IfUnknown | None = None
    """The policy with which the latest run has reached the call, or None if it has not."""
    was_raised: bool = False
    """Whether the handler's latest run got an exception which says that the outcome is unknown."""
    is_left_running: bool = False
    """Whether the handler returned, or began its transaction, while the call was running. It then never learns the outcome."""
    is_passed: bool = False
    """Whether the handler has gone on to another call or to its transaction, after this call had failed."""

    def as_error(self, ending: str = "") -> OutcomeUnknown:
        """Returns the error of the dead letter. ``ending`` is a clause that says how the message would have ended."""
        quoted = self.error[:_QUOTED_MAX]
        redrive = f"bothends dead redrive ID --effect {shlex.quote(self.name)}"
        if quoted.startswith(UNFIT) and self.policy == "hold":
            return OutcomeUnknown(
                f"{self.name!r} (key {self.key}) has returned, but {quoted}. Correct the handler, look up the result, then run "
                f"`{redrive}=done:JSON`"
            )
        text = f"{describe_open_call(self.name, self.key)}: find out, then run `{redrive}=repeat|not-done|done:JSON`"
        ended = f". The call ended with {quoted}" if quoted else ""
        if self.policy == "hold":
            return OutcomeUnknown(text + ended)
        if quoted.rpartition(" failed with ")[2] in ending:  # the message has failed with the call's own error
            ended = ""
        return UnresolvedCall(f"{text}, or redrive without --effect to run the handler again. {ending}{ended}")


@dataclass(slots=True)
class MessageCalls:
    """What one run of a handler with ``effects=True`` knows about the calls of its message, those of earlier runs included.

    The thread of a run that has timed out may still change ``open`` while its successor reads it, so readers copy it first.
    """

    open: dict[str, OpenCall] = field(default_factory=dict)
    taken_ordinals: set[int] = field(default_factory=set)
    """The numbers from which the ids of events that are stored with the calls' results were derived."""

    def note_going_on(self, running: Container[str] = ()) -> None:
        """Notes that the handler goes on. If it fails from now on, it does not fail in a call that has already ended."""
        for call in list(self.open.values()):
            call.is_passed = call.policy is not None and call.name not in running

    def find_held(self) -> OpenCall | None:
        """Returns an open call that no later run can resolve."""
        return next((call for call in list(self.open.values()) if call.policy == "hold"), None)

    def find_unreached(self) -> OpenCall | None:
        return next((call for call in list(self.open.values()) if call.policy is None), None)

    def find_preventing_success(self, running: Container[str] = ()) -> OpenCall | None:
        """Returns an open call because of which the message must not count as handled. ``running`` ones may still return."""
        undecided = (call for call in list(self.open.values()) if call.is_left_running or not call.was_raised)
        return next((call for call in undecided if call.name not in running), None)

    def find_preventing_failure(self, *, is_command: bool) -> OpenCall | None:
        """Returns an open call because of which the message must not count as failed."""
        others = (call for call in list(self.open.values()) if is_command or call.policy != "repeat" or call.is_passed)
        return self.find_held() or next(others, None)
