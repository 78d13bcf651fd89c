"""Records what each release of ``releases.toml`` lacks: its surface and its stored data. ``make release`` runs it."""

import os
import sys

from tests.conftest import fresh_database
from tests.releases.listed import RELEASES, has_history
from tests.releases.rolling import record as groups_file
from tests.releases.stored import record as stored
from tests.releases.surface import formats, lines, recording

_SERVER = "BOTHENDS_TEST_POSTGRESQL_URL"


def main() -> None:
    if not has_history():
        sys.exit("this clone lacks a commit of releases.toml; correct its line, or run `git fetch --unshallow`")
    if _SERVER not in os.environ:
        sys.exit(f"recording needs PostgreSQL, and {_SERVER} is not set; `make services` says why")
    for release in RELEASES:
        if not lines.path_of(release).exists():
            if wrong := formats.wrong_in_line(release, recording.found(release.tree(), "declared")):
                sys.exit("\n".join(wrong))
            with fresh_database(os.environ[_SERVER]) as database:
                lines.path_of(release).write_text(lines.written(recording.of_release(release, database)))
        stored.record(release)
        groups_file.record(release)
        print(f"{release} ({release.version}) is recorded")
    print("commit releases.toml with what is new under tests/releases/")


if __name__ == "__main__":
    main()
