"""A PostgreSQL of a test's own whose clock the test moves, and what an administrator does with it.

A preloaded library adds the seconds in a file to the server's time. The clocks of its clients stay as they are.
"""

from __future__ import annotations

import os
import shutil
import struct
from pathlib import Path

import psycopg

from tests.acceptance.servers import Server

from serving.machine import install_package, run  # isort: skip (the module above adds its folder to the path)

DAY_S = 86_400
_LIBRARY = """
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static volatile long long *ahead_s;

__attribute__((constructor)) static void map(void) {
    int file = open(getenv("AHEAD_FILE"), O_RDONLY);
    ahead_s = mmap(0, sizeof *ahead_s, PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

static struct timespec now(void) {
    struct timespec found;
    clock_gettime(CLOCK_REALTIME, &found);
    if (ahead_s) found.tv_sec += *ahead_s;
    return found;
}

time_t time(time_t *to) {
    time_t found = now().tv_sec;
    if (to) *to = found;
    return found;
}

int gettimeofday(long *to, void *zone) {
    struct timespec found = now();
    to[0] = found.tv_sec;
    to[1] = found.tv_nsec / 1000;
    return 0;
}
"""


class AgedServer(Server):
    """All servers of one ``folder`` share a clock. Close every connection before a step that stops the server."""

    def __init__(self, pg: int, folder: Path, name: str, **settings: str) -> None:
        super().__init__(pg, folder, name, **{"fsync": "off", "shared_buffers": "32MB"} | settings)
        self._clock, self._library = folder / "ahead", folder / "ahead.so"
        if not self._clock.exists():
            if not shutil.which("cc"):
                install_package("gcc", "install a C compiler")
                install_package("libc6-dev", "install the headers of the C library")
            (folder / "ahead.c").write_text(_LIBRARY)
            run(["cc", "-shared", "-fPIC", "-o", self._library, folder / "ahead.c"])
            self._clock.write_bytes(struct.pack("q", 0))

    def control(self, program: str, *arguments: str | Path) -> None:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        environment |= {"LC_ALL": "C.UTF-8", "LD_PRELOAD": str(self._library), "AHEAD_FILE": str(self._clock)}
        arguments += ("--no-sync",) if program == "initdb" else ()
        run([self.bin() / program, *arguments], cwd=self.home, env=environment, start_new_session=True, **self.as_owner())

    @property
    def ahead_s(self) -> int:
        return struct.unpack("q", self._clock.read_bytes())[0]

    def age(self, seconds: float) -> None:
        """Moves the clock on, at once and for open connections too."""
        moved = struct.pack("q", self.ahead_s + int(seconds))
        with self._clock.open("r+b") as file:
            file.write(moved)

    def url_of(self, database: str) -> str:
        return f"{self.url.rpartition('/')[0]}/{database}"

    def create(self, database: str) -> str:
        """Makes an empty database in place of any that has this name, and returns its URL."""
        with psycopg.connect(self.url, autocommit=True) as connection:
            connection.execute(f'drop database if exists "{database}" with (force)')
            connection.execute(f'create database "{database}"')
        return self.url_of(database)

    def fail_over(self) -> None:
        """Goes on under the next timeline, like a standby that had everything."""
        self.stop()
        (self.data / "standby.signal").touch()
        self.start()
        with psycopg.connect(self.url, autocommit=True) as connection:  # `pg_ctl promote` would look ten times a second
            assert connection.execute("select pg_promote()").fetchone() == (True,)

    def upgrade(self) -> None:
        """Runs ``pg_upgrade`` into a new cluster of the same version, on the same port. The tests' PostgreSQL 18 lacks lz4, so
        it cannot take tables from 15."""
        self.stop()
        old_data = self.data.rename(self.home / "before")
        self.control("initdb", "-D", self.data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C.UTF-8")
        with (self.data / "postgresql.conf").open("a") as main:
            main.write("include 'bothends.conf'\n")
        (self.data / "bothends.conf").write_text(self.configuration())
        port = str(self.ports[0])
        folders = ("-b", self.bin(), "-B", self.bin(), "-d", old_data, "-D", self.data)
        self.control("pg_upgrade", *folders, "-U", "postgres", "-p", port, "-P", port, "--no-sync")
        shutil.rmtree(old_data)
        self.start()

    def dump(self, database: str, name: str = "dump", *options: str) -> Path:
        """Returns the file, which has the custom format unless ``options`` name another."""
        self.control("pg_dump", "-Fc", "--no-sync", *options, "-f", self.home / name, self.url_of(database))
        return self.home / name

    def restore(self, dump: Path, database: str, *options: str) -> None:
        """Runs ``pg_restore`` into a database that exists."""
        self.control("pg_restore", *options, "-d", self.url_of(database), dump)
