"""Plots: a picture of a bench's series."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import matplotlib

matplotlib.use("svg")
import matplotlib.pyplot as plt

__all__ = ["series"]

OURS = "#2f6f8f"
# Without a date and with fixed ids the same figures give the same file.
_METADATA: dict[str, Any] = {"Date": None}


def _save(figure: Any, path: Path) -> None:
    matplotlib.rcParams["svg.hashsalt"] = "bothends"
    figure.tight_layout()
    figure.savefig(path, metadata=_METADATA)
    plt.close(figure)
    # matplotlib ends lines of path data with blanks, which makes noise in every diff
    path.write_text("\n".join(line.rstrip() for line in path.read_text().splitlines()) + "\n")


def series(result: dict[str, Any], path: Path) -> None:
    """The points of one bench: its first column along, the others as lines, each with its own scale from zero."""
    columns, points = result["series"]["columns"], result["series"]["points"]
    figure, panels = plt.subplots(len(columns) - 1, 1, figsize=(8, 1.9 * (len(columns) - 1) + 0.6), sharex=True, squeeze=False)
    for number, panel in enumerate(panels[:, 0], 1):
        panel.plot([p[0] for p in points], [p[number] for p in points], color=OURS, marker="." if len(points) < 20 else None)
        panel.set_ylabel(columns[number])
        panel.set_ylim(bottom=0)
    panels[-1, 0].set_xlabel(columns[0])
    figure.suptitle(result["title"], fontsize=10)
    _save(figure, path)
