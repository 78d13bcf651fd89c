"""Keeps the checksums of the released migrations in ``checksums.txt``. Recording a release only appends to that file."""

import hashlib
from pathlib import Path

from tests.releases.listed import Release

FILE = Path(__file__).with_suffix(".txt")
_MIGRATIONS = (
    "stores/migrations/postgresql/*.sql",
    "stores/migrations/sqlite/*.sql",
    "stores/postgresql/log_tables*.sql",
    "django/migrations/[0-9]*.py",
)


def of(tree: Path) -> dict[str, str]:
    """Returns the SHA-256 of each migration in ``tree``, by its path in the package."""
    package = tree / "src" / "bothends"
    files = sorted(file for pattern in _MIGRATIONS for file in package.glob(pattern))
    return {file.relative_to(package).as_posix(): hashlib.sha256(file.read_bytes()).hexdigest() for file in files}


def recorded() -> dict[str, str]:
    return {path: checksum for checksum, path in map(str.split, FILE.read_text().splitlines())}


def record(release: Release) -> None:
    """Appends the migrations that are new in the release. Those of the first line are carried over, not continued."""
    if not release.first_line:
        known = recorded()
        with FILE.open("a") as file:
            file.writelines(f"{checksum}  {path}\n" for path, checksum in of(release.tree()).items() if path not in known)
