"""Reads the page of the causes."""

import re
from pathlib import Path

PAGE = (Path(__file__).parents[2] / "docs/reference/causes.md").read_text("utf-8")
SECTIONS = dict(re.findall(r"^### (\w+)\n(.*?)(?=^#|\Z)", PAGE, re.MULTILINE | re.DOTALL))


def documented(cause, beginning):
    """Returns the code in the cause's section that begins so."""
    return next(code for code in re.findall("`([^`]+)`", SECTIONS[cause.name.lower()]) if code.startswith(beginning))
