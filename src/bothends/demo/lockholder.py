"""Makes SQLite files unavailable for some seconds, by holding their write lock as a stuck process would.

python -m bothends.demo.lockholder SECONDS FILE [FILE...]        one file after another; prints each when it is locked
"""

import sqlite3
import sys
import time
from contextlib import closing

_PATIENCE_S = 60.0


def hold(path: str, seconds: float) -> None:
    with closing(sqlite3.connect(path, isolation_level=None, timeout=_PATIENCE_S)) as db:
        db.execute("begin immediate")
        print(path, flush=True)
        time.sleep(seconds)
        db.execute("rollback")


def main() -> None:
    for path in sys.argv[2:]:
        hold(path, float(sys.argv[1]))


if __name__ == "__main__":
    main()
