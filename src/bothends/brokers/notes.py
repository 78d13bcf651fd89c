"""Parses the small metadata notes that bothends stores at a broker, where other programs can overwrite them."""

import json
from typing import Annotated

import msgspec

from bothends.errors import Blame, PublishError

NoteId = Annotated[str, msgspec.Meta(pattern=r"\A[ -~]{1,255}\Z")]
"""The id of a topic or queue. It is stored with messages, and is part of index entries."""


def read_note[T](place: str, note: bytes | str, kind: type[T]) -> T:
    """Parses a JSON metadata note that is stored at the broker into the type ``kind``. Raises PublishError (TOPIC) if it does
    not fit. ``place`` names the note's location in the error message."""
    try:
        return msgspec.convert(json.loads(note), kind)  # Unlike msgspec, json can read a file name that is not valid UTF-8.
    except (ValueError, msgspec.ValidationError, RecursionError) as error:
        raise PublishError(
            f"{place} does not contain valid bothends metadata ({error}); remove it, and run: bothends topics create",
            blame=Blame.TOPIC,
            reason="denied",
        ) from error


def identity_in(note: bytes) -> str:
    """Decodes a broker's stored identity into text that a database can store."""
    return note.decode(errors="replace").replace("\0", "\ufffd")
