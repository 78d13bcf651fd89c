"""Plays the marketplace: starts it, takes it through its cases, prints what came of each, and removes everything."""

import argparse
import json
import os
import secrets
import shutil
import signal
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any


def stop(*_: object) -> None:
    """Ends the play at the first SIGTERM. Everything is removed then, too, and a second one must not interrupt that."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit(143)


def main() -> int:
    parser = argparse.ArgumentParser(prog="make marketplace", description=__doc__)
    parser.add_argument("--database", metavar="URL", help="a PostgreSQL server (default: SQLite files)")
    parser.add_argument("--broker", metavar="URL", help="Kafka, RabbitMQ or Redis (default: a file)")
    parser.add_argument("--kill", action="store_true", help="end processes with SIGKILL while the cases run")
    parser.add_argument("--json", action="store_true", help="print one JSON document instead of a table")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, stop)

    folder = Path(tempfile.mkdtemp(prefix="marketplace-"))
    keep = True
    try:
        result = play(options, folder)
        keep = not result["ok"]
    except KeyboardInterrupt, SystemExit:
        keep = False
        raise
    finally:
        if keep:
            print(f"the logs are in {folder}", file=sys.stderr)
        else:
            shutil.rmtree(folder)
    print(json.dumps(result) if options.json else "ok" if result["ok"] else "not ok")
    return 0 if result["ok"] else 1


def play(options: argparse.Namespace, folder: Path) -> dict[str, Any]:
    run = os.environ["MARKETPLACE"] = f"market-{secrets.token_hex(4)}"  # events.py reads it at its import
    from .cases import cases
    from .market import Market, until

    def say(line: str) -> None:
        if not options.json:
            print(line, flush=True)

    say("Six services start, each with a database of its own ...")
    rows = []
    with closing(Market(run, folder, options.database, options.broker)) as market:
        market.open()
        for what, expected, look in cases(market):
            if options.kill:
                market.processes.end_one_soon()
            found = until(look, expected.__eq__)
            rows.append({"case": what, "expected": expected, "found": found, "ok": found == expected})
            say(f"{what:<47} {found}" + ("" if found == expected else f"\n    NOT OK: {expected} was expected"))
            if found != expected:  # each case builds on those before it
                break
            if options.kill:
                market.processes.end_one_soon()  # while the next case begins
    say(f"{len(rows)} cases; processes killed: {market.processes.kills}")
    return {"ok": all(row["ok"] for row in rows), "kills": market.processes.kills, "cases": rows}


if __name__ == "__main__":
    sys.exit(main())
