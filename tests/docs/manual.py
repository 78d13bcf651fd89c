"""Lists the pages. A test that imports this depends on all of them."""

from pathlib import Path

from tests.docs.pages import ROOT


def pages() -> list[Path]:
    """README, CONTRIBUTING, and every page of docs but the decision records."""
    found = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md"]
    return found + [page for page in sorted((ROOT / "docs").rglob("*.md")) if page.parent.name != "adr"]
