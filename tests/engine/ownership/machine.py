"""Runs ``shop.py`` as on a machine of its own, which has the host name, the namespace number and the process ids of all others.
Its consumers share a limit of one run at a time."""

import os
import runpy
import uuid
from functools import partialmethod

from bothends import Limit, Service
from bothends.base.system import processes
from bothends.engine.worker import maintenance


class SameId:
    def __getattr__(self, name: str) -> object:
        return (lambda: 7) if name == "getpid" else getattr(os, name)


if __name__ == "__main__":
    boot, started = str(uuid.uuid4()), str(os.getpid())
    processes.os = maintenance.os = SameId()
    processes.boot_id = lambda: boot
    processes._started = lambda pid: started
    Service.consumer = partialmethod(Service.consumer, limit=Limit("api", running=1))
    runpy.run_module("tests.engine.ownership.shop", run_name="__main__", alter_sys=True)
