"""Stores operators' mutes of problems in the table ``meta``."""

import json
from collections.abc import Iterable
from hashlib import sha256
from typing import NamedTuple

from bothends.stores import dated_rows, meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

ROWS_MAX = 1_000


class StoredMute(NamedTuple):
    """A mute of the problems with one kind and place, until a Unix time."""

    kind: str
    where: str
    until_s: float
    by: str
    note: str
    only: list[str]
    """The parts of the problems that the mute covers. If there are none, it covers all."""
    services: list[str]
    """The services of the application that the mute applies to. Other applications may share the database."""

    def is_of(self, services: Iterable[str]) -> bool:
        return not set(self.services).isdisjoint(services)


def read(texts: SqlBuilder) -> Steps[tuple[list[StoredMute], list[StoredMute]]]:
    """Returns the mutes that apply now, and those that have expired by the database's clock."""
    active, expired = list[StoredMute](), list[StoredMute]()
    for row in (yield from dated_rows.read(texts, meta.MUTE, ROWS_MAX)):
        mute = StoredMute(*row.fields[:7])
        (active if mute.until_s > row.at_s + row.age_s else expired).append(mute)
    return active, expired


def save(texts: SqlBuilder, mute: StoredMute) -> Steps[None]:
    yield from dated_rows.write(texts, _row(mute), mute)


def delete(texts: SqlBuilder, mute: StoredMute) -> Steps[None]:
    yield texts.change("delete from {s}.meta where name = :name", name=_row(mute))


def _row(mute: StoredMute) -> str:
    return f"{meta.MUTE}{sha256(json.dumps([mute.kind, mute.where, mute.services]).encode()).hexdigest()[:32]}"
