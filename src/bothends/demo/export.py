"""Writes and reads the export, ``product,units,revenue``, with exact totals from the consumers' databases, sorted by code
point."""

import csv
import os
from collections.abc import Mapping
from pathlib import Path

from bothends.demo import money
from bothends.demo.audit import DemoProductTotals

_HEADER = ["product", "units", "revenue"]


def write_export(path: Path, sums: Mapping[str, DemoProductTotals]) -> None:
    """Writes the per-product totals to a CSV file atomically."""
    partial = path.with_name(f"{path.name}.{os.getpid()}.partial")
    try:
        with partial.open("w", encoding="utf-8", newline="") as file:
            writer = csv.writer(file, lineterminator="\n")
            writer.writerow(_HEADER)
            for product in sorted(sums):
                units, revenue = sums[product]
                writer.writerow([product, units, money.plain(revenue)])
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)


def read_export(path: Path) -> dict[str, DemoProductTotals]:
    """Reads a file of ``write_export``. Raises ValueError for another header."""
    with path.open(encoding="utf-8", newline="") as file:
        reader = csv.reader(file, strict=True)
        if next(reader, None) != _HEADER:
            raise ValueError(f"{path}: the first line must be {','.join(_HEADER)}")
        return {product: DemoProductTotals(int(units), money.parse(revenue)) for product, units, revenue in reader}
