"""Prepares message bodies for display: redacted, truncated, JSON with its numbers as written, other bytes as hex. Also applies
operators' edits to them."""

from typing import Any, NamedTuple

import msgspec

from bothends.admin.console import AdminSession
from bothends.admin.diffs import diff
from bothends.admin.edits import problem_with_edit
from bothends.core.display import as_text, indented
from bothends.core.redaction import Redactor
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.errors import ConfigError
from bothends.message import Record

SHOWN_MAX = 100_000
_HEX_MAX = 2_048
_HEADERS_MAX, _HEADER_MAX = 200, 2_000


def body_of(body: bytes | None) -> dict[str, Any]:
    """Returns the display form of an already redacted message body: its format, size and text, and whether the text is
    truncated."""
    if body is None:
        return {"format": "tombstone", "bytes": 0, "cut": False, "text": ""}
    cut = len(body) > SHOWN_MAX
    if not cut and (json := indented(body)) is not None:
        return {"format": "json", "bytes": len(body), "cut": False, "text": json}
    if (text := as_text(body[:SHOWN_MAX], is_cut=cut)) is not None:
        return {"format": "text", "bytes": len(body), "cut": cut, "text": text}
    rows = [(at, body[at : at + 16]) for at in range(0, min(len(body), _HEX_MAX), 16)]
    dump = "\n".join(
        f"{at:04x}  {row.hex(' '):47}  {''.join(chr(byte) if 32 <= byte < 127 else '.' for byte in row)}" for at, row in rows
    )
    return {"format": "hex", "bytes": len(body), "cut": len(body) > _HEX_MAX, "text": dump}


def editable(redactor: Redactor, body: bytes | None) -> str | None:
    """Returns a message body as redacted text for the edit form. Returns None for a body that a browser would damage or that is
    redacted as a whole."""
    plain = body_of(body)
    if body is None or plain["cut"]:
        return None
    if not (plain["format"] == "json" or (plain["format"] == "text" and not redactor.for_body(body) and b"\r" not in body)):
        return None
    shown = body_of(redactor.editable(body))
    return None if shown["cut"] else str(shown["text"])


class EditedMessageBody(NamedTuple):
    """A message body as an operator has edited it, with the diff against the stored body."""

    body: bytes | None
    """The bytes to store. None if the new body is empty, or its redacted values cannot be restored."""
    diff: list[str]
    problem: str | None
    """Why the consumer could not read the new body."""


def edited(console: AdminSession, consumer: str, record: Record, typed: str) -> EditedMessageBody:
    """Converts the text that an operator typed into the message body to store. Redacted values are restored, and a change of
    JSON layout alone leaves the body unchanged."""
    redactor = console.app.redactor
    old = record.value or b""
    typed = typed.removeprefix("\ufeff")
    before = editable(redactor, record.value)
    after = indented(typed.encode())
    if before is None:
        raise OperatorCommandRefused(
            "this body is too large, redacted or not text; replace it with `bothends dead edit ID --body FILE`"
        )
    if not typed.strip() and before.strip():
        return EditedMessageBody(None, [], "the new body is empty")
    changes = diff(before.encode(), (after or typed).encode())
    try:
        new = redactor.restored(old, typed.encode()) if changes else old
    except ConfigError as error:  # shown beside the form, which keeps what was typed
        return EditedMessageBody(None, changes, str(error))
    if changes and after is not None:
        new = msgspec.json.format(new, indent=-1)
    return EditedMessageBody(new, changes, problem_with_edit(console.declared(consumer), record, new))


def cut_headers(headers: list[list[str]]) -> list[list[str]]:
    return [
        [text if len(text) <= _HEADER_MAX else f"{text[:_HEADER_MAX]}…" for text in pair] for pair in headers[:_HEADERS_MAX]
    ]
