"""Reads the file of accepted harms, and adds and removes entries. What people have written in it stays as it is."""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NoReturn

from bothends.base.text import decode_file
from bothends.errors import ConfigError
from bothends.explorer.findings.harms import INVARIANT, is_harm

REASON_MIN = 10
"""Fewest characters of a reason. "TODO" and "intended" tell a reviewer nothing."""
_BYTES_MAX = 4_000_000
_KEYS = ("code", "harms", "reason", "found_by")
_HEADING = "# What `bothends check` finds and this project accepts, each with its reason.\n"
_TABLE = re.compile(r"\s*\[\[\s*accepted\s*\]\]\s*(#.*)?")
_CONFLICT = re.compile(r"(<{7}|>{7})( |$)|={7}$")
_PLACE = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)$")


@dataclass(frozen=True, slots=True)
class BaselineFileEntry:
    """One entry of the baseline file: the ``harms`` that are accepted in some ``code`` (``module:function``, or a consumer),
    and the ``reason``.

    ``found_by`` names the test, case or calls that showed them. Only that check can find the entry stale.
    """

    code: str
    harms: tuple[str, ...]
    reason: str
    found_by: str = ""


def is_reason(text: str) -> bool:
    """Returns whether ``text`` is long enough to be a reason for accepting a harm, and has a letter. It counts bytes, since a
    few characters of Chinese or Japanese are a sentence."""
    return len(text.encode(errors="replace")) >= REASON_MIN and any(character.isalpha() for character in text)


def read_baseline(path: Path, *, may_be_missing: bool = False) -> list[BaselineFileEntry]:
    """Returns the entries of the baseline file at ``path``. Raises ConfigError with the faulty line and how to fix it."""
    if may_be_missing and not path.exists() and path.parent.is_dir():
        return []
    return [entry for entry, _ in _ParsedBaselineFile(path, _text_of(path)).entries]


def update_baseline(path: Path, added: Sequence[BaselineFileEntry], removed: Sequence[BaselineFileEntry]) -> None:
    """Adds the entries ``added`` to the baseline file and removes the harms of ``removed``, atomically. Several processes may
    do so at once. Raises ConfigError."""
    path = path.resolve()
    try:
        with _locked(path.parent):
            text = _text_of(path) if path.exists() else ""
            document = _ParsedBaselineFile(path, text if text.strip() else _HEADING)
            for entry in removed:
                document = document.without(entry)
            for entry in added:
                document = document.with_entry(entry)
            if document.text != text:
                _write(path, document.text)
    except OSError as error:
        raise ConfigError(
            f"the baseline {path} cannot be written ({error.strerror}); choose a file that you have permission to write"
        ) from error


class _ParsedBaselineFile:
    """A parsed baseline file that can be edited without losing comments: its lines, and its entries with the line range of
    each."""

    def __init__(self, path: Path, text: str) -> None:
        self.path = path
        self.text = text
        self.newline = "\r\n" if "\r\n" in text else "\n"
        self.lines = text.replace("\r\n", "\n").split("\n")
        tables = self._parse()
        starts = [number for number, line in enumerate(self.lines) if _TABLE.fullmatch(line)]
        if not isinstance(tables, list) or len(tables) != len(starts):
            line = self._line_with(r"\s*\[*\s*accepted", range(len(self.lines)))
            self._refuse(line, "this is not a list of entries", "begin each entry with a line [[accepted]]")
        spans = map(range, starts, [*starts[1:], len(self.lines)], strict=False)
        self.entries = [(self._entry(table, span), span) for table, span in zip(tables, spans, strict=False)]

    def _parse(self) -> object:
        try:
            content = tomllib.loads(self.text)
        except (tomllib.TOMLDecodeError, RecursionError) as error:
            if (conflict := next((n for n, line in enumerate(self.lines) if _CONFLICT.match(line)), None)) is not None:
                self._refuse(
                    conflict,
                    "the file has an unresolved merge conflict",
                    "keep the entries of both sides, and delete the markers",
                )
            place = _PLACE.search(str(error))
            line = int(place[1]) - 1 if place and place[1] else len(self.lines) - 1
            self._refuse(line, f"this is not valid TOML ({_PLACE.sub('', str(error))})", "correct the line")
        for key in sorted(content.keys() - {"accepted"}):
            line = self._line_with(rf"\W*{re.escape(key)}\b", range(len(self.lines)))
            self._refuse(line, f"{key!r} is unknown here", "begin each entry with a line [[accepted]]")
        return content.get("accepted", [])

    def _entry(self, table: Mapping[str, object], span: range) -> BaselineFileEntry:
        for key in sorted(table.keys() - set(_KEYS)):
            line = self._line_with(rf"\W*{re.escape(key)}\b", span)
            self._refuse(line, f"{key!r} is not a valid key in an entry", f"use one of {', '.join(_KEYS)}")
        code, reason, found_by = (self._string(table, key, span) for key in ("code", "reason", "found_by"))
        if not code:
            self._refuse(span.start, "this entry names no code", 'add code = "module:function"')
        if not is_reason(reason):
            line = self._line_with(r"\s*reason\b", span)
            self._refuse(
                line, "this entry has no reason", f"explain in at least {REASON_MIN} characters why the harm is acceptable"
            )
        harms = table.get("harms")
        if not isinstance(harms, list) or not harms:
            line = self._line_with(r"\s*harms\b", span)
            self._refuse(line, "this entry has no list of harms", 'write harms = ["..."], or delete the entry')
        return BaselineFileEntry(code, tuple(self._harm(item, span) for item in harms), reason, found_by)

    def _string(self, table: Mapping[str, object], key: str, span: range) -> str:
        if not isinstance(value := table.get(key, ""), str):
            self._refuse(self._line_with(rf"\s*{key}\b", span), f"{key} is not text", "put it in quotes")
        return " ".join(value.split())

    def _harm(self, value: object, span: range) -> str:
        text = value.strip() if isinstance(value, str) else repr(value)
        if not is_harm(text) or text.startswith(f"{INVARIANT} "):
            line = self._line_with(f".*{re.escape(text)}", span)
            if is_harm(text):
                self._refuse(line, "a broken invariant cannot be accepted", "change the invariant, and delete this harm")
            self._refuse(line, f"{text!r} is not a harm", "copy it from a finding, as in 'orders doubled by a repeat'")
        return text

    def _line_with(self, pattern: str, span: range) -> int:
        return next((number for number in span if re.match(pattern, self.lines[number])), span.start)

    def _refuse(self, line: int, what: str, fix: str) -> NoReturn:
        raise ConfigError(f"{self.path}:{line + 1}: {what}; {fix}") from None

    # Changes

    def with_entry(self, entry: BaselineFileEntry) -> _ParsedBaselineFile:
        """Returns the document with ``entry`` added. Entries are ordered by ``code``, so that git branches seldom add at the
        same place."""
        known = {harm for existing, _ in self.entries if existing.code == entry.code for harm in existing.harms}
        if not (harms := [harm for harm in entry.harms if harm not in known]):  # another process has added them
            return self
        block = ["[[accepted]]", f"code = {_quoted(entry.code)}", f"reason = {_quoted(entry.reason)}", "harms = ["]
        block += [*(f"    {_quoted(harm)}," for harm in harms), "]", f"found_by = {_quoted(entry.found_by)}", ""]
        later = next((span for existing, span in self.entries if existing.code > entry.code), None)
        if later is None:
            return self._of([*"\n".join(self.lines).rstrip().split("\n"), "", *block])
        at = self._top_of(later.start)
        return self._of([*self.lines[:at], *block, *self.lines[at:]])

    def without(self, stale: BaselineFileEntry) -> _ParsedBaselineFile:
        """Returns the document without the harms of ``stale``. An entry that loses its last harm is removed, with the comment
        above it."""
        for entry, span in self.entries:
            left = tuple(harm for harm in entry.harms if harm not in stale.harms)
            if replace(entry, harms=stale.harms) != stale or left == entry.harms:
                continue
            if not left:
                end = self._top_of(span.stop) if span.stop < len(self.lines) else span.stop - (not self.lines[-1])
                return self._of([*self.lines[: self._top_of(span.start)], *self.lines[end:]])
            changed = self._of([*self.lines[: span.start], *self._lines_without(stale.harms, span), *self.lines[span.stop :]])
            if replace(entry, harms=left) not in (remaining for remaining, _ in changed.entries):
                self._refuse(span.start, "a stale harm is written in an unusual way", "delete it by hand")
            return changed
        return self

    def _lines_without(self, harms: Sequence[str], span: range) -> Iterator[str]:
        written = "|".join(re.escape(form) for harm in harms for form in (_quoted(harm), f"'{harm}'"))
        for line in self.lines[span.start : span.stop]:
            if line.lstrip().startswith(("reason", "#")):
                yield line
            elif (rest := re.sub(rf"({written})\s*,?", "", line)) == line or rest.strip()[:1] not in ("", "#"):
                yield rest

    def _top_of(self, start: int) -> int:
        """Returns the first line of the comment right above an entry, unless that is the file's heading."""
        top = start
        while top > 0 and self.lines[top - 1].lstrip().startswith("#"):
            top -= 1
        return top or start

    def _of(self, lines: Sequence[str]) -> _ParsedBaselineFile:
        return _ParsedBaselineFile(self.path, self.newline.join(lines).rstrip() + self.newline)


def _quoted(text: str) -> str:
    """Returns ``text`` as a TOML string. TOML has the escapes of JSON, and also forbids the character DEL."""
    return json.dumps(text.encode(errors="replace").decode(), ensure_ascii=False).replace("\x7f", "\\u007f")


def _text_of(path: Path) -> str:
    try:
        with path.open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except FileNotFoundError:
        raise ConfigError(f"there is no baseline {path}; correct its path, or create it with --accept 'HARM: REASON'") from None
    except OSError as error:
        raise ConfigError(
            f"the baseline {path} cannot be read ({error.strerror}); choose a file that you have permission to read"
        ) from error
    if len(data) > _BYTES_MAX:
        raise ConfigError(f"the baseline {path} has more than {_BYTES_MAX:,} bytes; split it, or correct its path")
    return decode_file(data, path)


def _write(path: Path, text: str) -> None:
    """Replaces the file atomically, so that a reader or a crash finds either the old content or the new."""
    draft = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        with draft.open("wb") as file:
            file.write(text.encode())
            file.flush()
            os.fsync(file.fileno())
        if path.exists():
            shutil.copymode(path, draft)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Keeps other processes from writing a baseline in the folder. The file itself cannot hold the lock, as it is replaced."""
    if sys.platform == "win32":
        yield
        return
    import fcntl

    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
