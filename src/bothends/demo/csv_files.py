"""Reads named columns from a plain or gzipped CSV file, tolerating the variations that people and spreadsheets produce."""

from __future__ import annotations

import codecs
import csv
import gzip
import io
import re
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import IO, NamedTuple

_HEADER_WITHIN = 20
"""Lines at the start of a file among which the header is searched for, since a title may stand above it."""
_DELIMITERS = ",;\t|"
_NOT_UTF8 = re.compile("[\udc80-\udcff]")


class InvalidOrders(ValueError):
    """An orders file has the wrong format. The message names the line and the expected content."""


class _CsvHeader(NamedTuple):
    """The header row of a CSV file: its line number, the delimiter, and the normalised column names."""

    line: int
    delimiter: str
    names: list[str]


def lines_of(path: Path, columns: Sequence[str]) -> Iterator[tuple[int, list[str]]]:
    """Yields (line number, cells) for each non-empty line below the header. The cells are those of ``columns``, in that order,
    with surrounding white space removed. Raises InvalidOrders.

    The file must be UTF-8, or UTF-16 with a byte order mark. A legacy code page cannot be detected from the bytes, so its
    characters are refused in ``columns`` and ignored elsewhere.
    """
    try:
        with _opened(path) as text:
            header = _header(path, text, columns)
            text.seek(0)
            order = [header.names.index(_folded(name)) for name in columns]
            for number, cells in _rows(path, text, header):
                wanted = [cells[at].strip() for at in order]
                if _NOT_UTF8.search("".join(wanted)):
                    raise InvalidOrders(f"{path}:{number}: the text is not UTF-8; save the file as CSV in UTF-8")
                yield number, wanted
    except OSError as error:  # gzip.BadGzipFile too
        raise InvalidOrders(f"{path}: cannot be read: {error}") from error
    except (UnicodeError, csv.Error, EOFError, zlib.error) as error:
        raise InvalidOrders(f"{path}: not a CSV file (or the gzip of one): {error}") from error


@contextmanager
def _opened(path: Path) -> Iterator[IO[str]]:
    with path.open("rb") as raw:
        stream = gzip.GzipFile(fileobj=raw) if raw.peek(2).startswith(b"\x1f\x8b") else raw
        wide = stream.peek(2).startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        with io.TextIOWrapper(stream, "utf-16" if wide else "utf-8-sig", "surrogateescape", newline="") as text:
            yield text


def _folded(name: str) -> str:
    return re.sub(r"[\s_-]", "", name).casefold()


def _header(path: Path, text: IO[str], columns: Sequence[str]) -> _CsvHeader:
    """Finds the header: the line and delimiter that yield the most of ``columns``. Raises InvalidOrders unless each column
    occurs exactly once in it."""
    best = max(
        (
            _CsvHeader(
                number,
                delimiter,
                [_folded(name) for name in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))],
            )
            for number, line in enumerate(islice(text, _HEADER_WITHIN), 1)
            for delimiter in _DELIMITERS
        ),
        key=lambda header: sum(_folded(name) in header.names for name in columns),
        default=_CsvHeader(1, ",", []),
    )
    for name in columns:
        if (count := best.names.count(_folded(name))) != 1:
            raise InvalidOrders(
                f"{path}:{best.line}: column {name} is {'repeated' if count else 'missing'}; one of the first "
                f"{_HEADER_WITHIN} lines must name {', '.join(columns)}, in UTF-8"
            )
    return best


def _rows(path: Path, text: IO[str], header: _CsvHeader) -> Iterator[tuple[int, list[str]]]:
    reader = csv.reader(islice(text, header.line, None), delimiter=header.delimiter, skipinitialspace=True, strict=True)
    try:
        for cells in reader:
            number = header.line + reader.line_num
            if not any(map(str.strip, cells)):
                continue
            if len(cells) != len(header.names):
                raise InvalidOrders(f"{path}:{number}: {len(cells)} cells where the header has {len(header.names)}")
            yield number, cells
    except csv.Error as error:
        raise InvalidOrders(f"{path}:{header.line + reader.line_num}: not a CSV file: {error}") from error
