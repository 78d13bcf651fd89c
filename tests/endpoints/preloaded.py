"""Serves requests, forks as gunicorn's ``--preload`` does, and serves more in the children and in the parent."""

import asyncio
import os
import signal
import sys

from tests.endpoints.shop import Shop
from tests.endpoints.test_http import post
from tests.waiting import HANG_S

if __name__ == "__main__":
    shop = Shop(sys.argv[1], sys.argv[2], asynchronous=False)
    app = shop.app()
    asyncio.run(post(app, "before", raises=True))
    shop.engine.dispose()  # the engine is the application's own
    for child in range(2):
        if not os.fork():
            signal.alarm(int(HANG_S))  # ends a child that hangs
            asyncio.run(post(app, f"child-{child}", raises=True))
            sys.exit()
    assert [os.wait()[1], os.wait()[1]] == [0, 0]
    asyncio.run(post(app, "after", raises=True))
