"""Says which bothends this is. People install from the main branch, so the commit tells apart what the version does not."""

from __future__ import annotations

import json
from importlib.metadata import distributions
from pathlib import Path

import bothends
from bothends.brokers.embedded import FORMAT
from bothends.stores.migration_files import newest

__all__ = ["described"]


def described() -> str:
    """Returns the version, the commit if it is known, and the formats that this code writes."""
    parts = [f"commit {commit[:12]}"] if (commit := _commit()) else []
    parts += [f"tables {newest()}", f"embedded log {FORMAT}"]
    return f"bothends {bothends.__version__} ({', '.join(parts)})"


def _commit() -> str | None:
    """Returns the commit that the installer has noted (PEP 610). Looks only beside this package: another installation on
    the path says nothing about it."""
    for installed in distributions(name="bothends", path=[str(Path(bothends.__file__).parents[1])]):
        try:
            return str(json.loads(installed.read_text("direct_url.json") or "{}")["vcs_info"]["commit_id"])
        except (ValueError, LookupError, TypeError):  # from a wheel or a folder, or the note is damaged
            return None
    return None
