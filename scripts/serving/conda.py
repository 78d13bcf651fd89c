"""Programs from conda-forge, for versions that Debian does not have. They need micromamba, which is optional."""

import fcntl
import shutil
from pathlib import Path
from typing import NamedTuple

from serving.machine import CACHE, Unavailable, run, say


class Conda(NamedTuple):
    """A package such as ``valkey-server=9``, and its folder. Its files name that folder, so it cannot be moved."""

    package: str
    folder: Path

    @classmethod
    def cached(cls, package: str) -> Conda:
        return cls(package, CACHE / package.replace("=", "-"))

    def installed(self) -> bool:
        return (self.folder / ".complete").exists()

    def version(self) -> str:
        [record] = (self.folder / "conda-meta").glob(f"{self.package.partition('=')[0]}-[0-9]*.json")
        return record.name.split("-")[-2]

    def install(self) -> None:
        if self.installed():
            return
        if not shutil.which("micromamba"):
            raise Unavailable(f"{self.package} comes from conda-forge, and micromamba is not installed")
        CACHE.mkdir(parents=True, exist_ok=True)
        with (CACHE / "conda.lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if self.installed():
                return
            say(f"installing {self.package} from conda-forge")
            shutil.rmtree(self.folder, ignore_errors=True)
            channel = ("--override-channels", "-c", "conda-forge")
            run(["micromamba", "create", "-y", "-q", "-p", self.folder, *channel, self.package])
            (self.folder / ".complete").touch()
