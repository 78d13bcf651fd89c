"""Records what each release of ``releases.toml`` lacks: its stored data and its checksums. ``make release`` runs it."""

import os
import sys

from tests.releases import checksums, formats
from tests.releases.listed import RELEASES, has_history
from tests.releases.rolling import record as groups_file
from tests.releases.stored import record as stored

_SERVER = "BOTHENDS_TEST_POSTGRESQL_URL"


def main() -> None:
    if not has_history():
        sys.exit("this clone lacks a commit of releases.toml; correct its line, or run `git fetch --unshallow`")
    if _SERVER not in os.environ:
        sys.exit(f"recording needs PostgreSQL, and {_SERVER} is not set; `scripts/services up` says why")
    for release in RELEASES:
        is_new = not (stored.DATA / release.commit).exists()
        if is_new and (wrong := formats.wrong_in_line(release, release.tree())):
            sys.exit("\n".join(wrong))
        checksums.record(release)
        stored.record(release)
        groups_file.record(release)
        print(f"{release} ({release.version}) is recorded")
    print("commit releases.toml with what is new under tests/releases/")


if __name__ == "__main__":
    main()
