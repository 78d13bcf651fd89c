"""The text of ``bothends --version``. Its imports are slow and a supervisor must start quickly, so it is a separate module."""

import json
from importlib.metadata import distributions
from pathlib import Path

import bothends
from bothends.brokers.embedded_formats import FORMAT
from bothends.stores.migration_files import newest


def version_text() -> str:
    """Returns the version, the commit if it is known, and the formats that this code writes."""
    parts = [f"commit {commit[:12]}"] if (commit := _commit()) else []
    parts += [f"tables {newest()}", f"embedded log {FORMAT}"]
    return f"bothends {bothends.__version__} ({', '.join(parts)})"


def _commit() -> str | None:
    """Returns the git commit that the installer recorded for this package (PEP 610), or None. Looks only beside this package,
    since another installation on the path may have another commit."""
    for installed in distributions(name="bothends", path=[str(Path(bothends.__file__).parents[1])]):
        try:
            return str(json.loads(installed.read_text("direct_url.json") or "{}")["vcs_info"]["commit_id"])
        except ValueError, LookupError, TypeError:  # installed from a wheel or a folder, or the file is damaged
            return None
    return None
