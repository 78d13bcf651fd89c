"""States what each destructive step repeats or loses, for the hints that suggest it.

Operators follow a hint word for word, often with ``--yes``, which skips the command's own question. The hint itself must
therefore name the consequence.
"""

FORGET = (
    "Forgetting a consumer deletes its inbox and its waiting messages: if a later release declares it again, it misses the "
    "events that the broker has not retained, and with start= it can handle old events a second time"
)
"""Follows ``consumers forget``."""
REWIND = (
    "Preview the reset with --dry-run: every event that is not in the inbox is handled, even if it was skipped or handled "
    "before"
)
"""Follows ``consumers reset`` to an earlier position."""
ADD_AGAIN = (
    "add the missing events again, using your application's data (an event with a new id takes effect a second time in each "
    "consumer that has handled the original)"
)
"""The repair for lost events that no outbox has retained."""
ADVANCE = "a skipped version is ignored if it arrives later"
"""Follows ``keys advance``."""
ABORT = "an abort undoes the steps that the saga has completed"
"""Follows ``sagas abort``."""
DISMISS = "dismissed events are never reported again"
"""Follows ``missing dismiss``."""
