"""``python -m tests.network.caller ask|celery`` makes a call for each line of the file ``calls``, in one long-lived process.

A line has a number, and whether its handler is held. The numbers of the calls that have returned go to the file ``returned``.
"""

import json
import sys
import time
from pathlib import Path

from tests.network.shop import Reserve, Reserved, shop

CALLS, RETURNED = "calls", "returned"


def ask(number: int, held: bool) -> None:
    reply = shop.ask(Reserve(number, held), reply=Reserved, timeout_s=600, id=f"reserve-{number}")
    assert reply == Reserved(number)


def celery(number: int, held: bool) -> None:
    from tests.network.tasks import ship

    ship.delay(number, held)


def main() -> None:
    call = {"ask": ask, "celery": celery}[sys.argv[1]]
    with Path(CALLS).open() as calls, Path(RETURNED).open("a", buffering=1) as returned:
        while True:
            if line := calls.readline():
                number, held = json.loads(line)
                call(number, held)
                print(number, file=returned)
            else:
                time.sleep(0.05)


if __name__ == "__main__":
    main()
