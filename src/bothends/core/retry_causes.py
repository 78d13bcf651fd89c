"""Records in a message's failure history why the message is retrying, so that operators can group such messages.

The cause is stored at the end of the last entry. So a query can read and match it without loading the tracebacks.
"""

import json
import re
from typing import NamedTuple

END_BYTES = 440
"""The number of bytes at the end of a history that contain the cause."""
_FINGERPRINT = '"fingerprint": "'
_REASON = re.compile(rb'"reason": "(\w+)", "fingerprint": "')
_FIELDS = ("reason", "fingerprint", "by")


class RetryCause(NamedTuple):
    """Why a message is retrying. Both fields are None if a worker of an earlier release stored the failure."""

    fingerprint: str | None = None
    """The fingerprint that the message would have as a dead letter."""
    value: str | None = None
    """The value of ``by`` in the message's ``Retry`` or ``Limit``, or ``#`` and a hash if operators may not see the value."""

    def patterns(self) -> list[str]:
        """Returns the texts that the end of a history contains if it has this cause. The fingerprint may be a prefix, and None
        matches anything. An error's text never contains a pattern, because JSON escapes its quotation marks."""
        fingerprint = [] if self.fingerprint is None else [_FINGERPRINT + json.dumps(self.fingerprint)[1:-1]]
        return fingerprint + ([] if self.value is None else [f'"by": {json.dumps(self.value)}'])


def history_with_cause(history: str, cause: RetryCause, reason: str = "handler_error") -> str:
    """Returns the failure history (JSON) with ``cause`` and ``reason`` in its last entry. Removes the causes of earlier
    entries, which ``patterns`` would match too if the last entry is short."""
    *earlier, last = json.loads(history)
    earlier = [{name: value for name, value in entry.items() if name not in _FIELDS} for entry in earlier]
    fields = {"reason": reason, "fingerprint": cause.fingerprint} | ({} if cause.value is None else {"by": cause.value})
    return json.dumps([*earlier, last | fields], ensure_ascii=False)


def reason_in(history_end: bytes | memoryview | None) -> str | None:
    """Reads the reason of the last failure from the last ``END_BYTES`` of a failure history. A message in a wait queue has it
    nowhere else. Returns None if a worker of an earlier release stored the failure."""
    found = _REASON.search(bytes(history_end or b""))
    return None if found is None else found[1].decode()


def cause_in(history_end: bytes | memoryview | None) -> RetryCause:
    """Reads the cause from the last ``END_BYTES`` of a failure history, which may begin in the middle of a character."""
    text = bytes(history_end or b"").decode(errors="replace")
    if (start := text.rfind(_FINGERPRINT)) < 0:
        return RetryCause()
    try:
        fields, _ = json.JSONDecoder().raw_decode("{" + text[start:])
    except ValueError:  # the row was edited by hand
        return RetryCause()
    return RetryCause(fields["fingerprint"], fields.get("by"))
