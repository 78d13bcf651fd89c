"""Records in a message's failure history why the message is retrying, so that operators can group such messages.

The cause is stored at the end of the last entry. So a query can read and match it without loading the tracebacks.
"""

import json
from typing import NamedTuple

END_BYTES = 400
"""The number of bytes at the end of a history that contain the cause."""
_FINGERPRINT = '"fingerprint": "'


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


def history_with_cause(history: str, cause: RetryCause) -> str:
    """Returns the failure history (JSON) with ``cause`` in its last entry. Removes the causes of earlier entries, which
    ``patterns`` would match too if the last entry is short."""
    *earlier, last = json.loads(history)
    earlier = [{name: value for name, value in entry.items() if name not in ("fingerprint", "by")} for entry in earlier]
    fields = {"fingerprint": cause.fingerprint} | ({} if cause.value is None else {"by": cause.value})
    return json.dumps([*earlier, last | fields], ensure_ascii=False)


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
