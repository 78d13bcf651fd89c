"""Records what a release's own code stores, as text under ``data/<commit>/``, and loads it again.

The files are dumps with two changes: paths of the recording machine are replaced, and the random bytes with which the
embedded log probes the disk are cut short.
"""

import os
import re
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing, nullcontext
from pathlib import Path

from tests.releases.listed import RELEASES, ROOT, Release
from tests.releases.stored.agency import WITH_AGENCY, Agency
from tests.releases.stored.depot.sites import KINDS, WITH_DEPOT, Depot
from tests.releases.stored.sites import SQLITE, Site

DATA = Path(__file__).with_name("data")
_PG_DUMP = "/usr/lib/postgresql/15/bin/pg_dump"


def record(release: Release) -> None:
    """Writes the data of ``release`` that is not there yet. Needs the tests' Redis, their PostgreSQL, and its ``pg_dump``."""
    if not (DATA / release.commit).exists():
        _record_shop_and_depots(release)
    for vendor in ("sqlite", "postgresql") if release in WITH_AGENCY else ():
        if not (out := DATA / release.commit / f"agency-{vendor}").exists():
            _record_agency(release, vendor, out)


def _record_agency(release, vendor, out):
    from tests.conftest import fresh_database

    database = fresh_database(os.environ["BOTHENDS_TEST_POSTGRESQL_URL"]) if vendor == "postgresql" else nullcontext()
    with (
        tempfile.TemporaryDirectory() as scratch,
        database as url,
        closing(Agency(release, Path(scratch), url, os.environ["BOTHENDS_TEST_REDIS_URL"])) as agency,
    ):
        agency.leave()
        _save_databases(agency, agency.folder / "events.db", out)


def _record_shop_and_depots(release):
    from tests.conftest import fresh_database

    server = os.environ["BOTHENDS_TEST_POSTGRESQL_URL"]
    with tempfile.TemporaryDirectory() as scratch, fresh_database(server) as database:
        out = Path(scratch, "out")
        for name, url in (("sqlite", SQLITE), ("postgresql", database)):
            Path(scratch, name).mkdir()
            site = Site(release, Path(scratch, name), url)
            site.leave()
            _save(site, out / name)
            if release.first_line and url == SQLITE:  # the next release took these tables for its own
                site.python_of(RELEASES[1], "-m", "bothends", "schema", "apply")
                _write(site, out / name / "stamped.sql", _sqlite_dump(site.folder / "shop.db"))
        for name, kind in KINDS.items() if release in WITH_DEPOT else ():
            Path(scratch, name).mkdir()
            with fresh_database(server) if kind.on_postgresql else nullcontext(SQLITE) as url:
                depot = Depot(release, kind, Path(scratch, name), url)
                depot.leave()
                _save_depot(depot, out / name)
        shutil.copytree(out, DATA / release.commit)


def load(site: Site, *, stamped: bool = False) -> None:
    """Fills an empty site with the recorded data of its release."""
    folder = DATA / site.release.commit / ("sqlite" if site.database == SQLITE else "postgresql")
    shutil.copytree(folder, site.folder, ignore=shutil.ignore_patterns("*.sql"), dirs_exist_ok=True)
    _sqlite_load(site.folder / "events.db", (folder / "events.sql").read_text())
    _load_database(site, (folder / ("stamped.sql" if stamped else "shop.sql")).read_text())


def load_depot(depot: Depot, name: str) -> None:
    """Fills an empty depot with what its release has recorded under ``name``."""
    folder = DATA / depot.release.commit / name
    shutil.copytree(folder, depot.folder, ignore=shutil.ignore_patterns("*.sql"), dirs_exist_ok=True)
    if (folder / "events.sql").exists():
        _sqlite_load(_log_of(depot), (folder / "events.sql").read_text())
    _load_database(depot, (folder / "shop.sql").read_text())


def load_agency(agency: Agency) -> None:
    """Fills an empty agency with what its release has recorded."""
    folder = DATA / agency.release.commit / f"agency-{agency.vendor}"
    _sqlite_load(agency.folder / "events.db", (folder / "events.sql").read_text())
    _load_database(agency, (folder / "shop.sql").read_text())


def _log_of(depot):
    return depot.folder / ("shop.db-events" if depot.kind.django else "events.db")


def _load_database(site, dump):
    if site.database == SQLITE:
        _sqlite_load(site.folder / "shop.db", dump)
        return
    import psycopg

    with psycopg.connect(site.database) as connection:
        [methods] = connection.execute("select enumvals from pg_settings where name = 'default_toast_compression'").fetchone()
        if "lz4" not in methods:  # as the tests' build of PostgreSQL 18; pg_restore also goes on without that line
            dump = re.sub(r"(?m)^ALTER TABLE .* SET COMPRESSION lz4;$", "", dump)
        connection.execute(dump)


def _save_databases(site, log_file, out):
    out.mkdir(parents=True)
    dump = _sqlite_dump(site.folder / "shop.db") if site.database == SQLITE else _postgresql_dump(site.database)
    _write(site, out / "shop.sql", dump)
    if log_file.exists():
        with closing(sqlite3.connect(log_file)) as log, log:
            log.execute("update meta set value = substr(value, 1, 16) where name = 'probe'")
        _write(site, out / "events.sql", _sqlite_dump(log_file))


def _save_depot(depot, out):
    _save_databases(depot, _log_of(depot), out)
    if (queues := depot.folder / "queues.json").exists():
        _write(depot, out / queues.name, queues.read_text())


def _save(site, out):
    _save_databases(site, site.folder / "events.db", out)
    shutil.copy(site.folder / "outside.txt", out)
    if site.release.contract_files:
        shutil.copytree(site.folder / "contracts", out / "contracts")


def _sqlite_dump(path):
    with closing(sqlite3.connect(path)) as connection:
        pragmas = [
            f"PRAGMA {name} = {connection.execute(f'pragma {name}').fetchone()[0]};"
            for name in ("journal_mode", "application_id", "user_version")
        ]
        return re.sub(r"(?<=,)Inf(?=[,)])", "9e999", "\n".join([*pragmas, *connection.iterdump(), ""]))


def _sqlite_load(path, dump):
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(dump)


def _postgresql_dump(url):
    """Returns plain SQL, without commands of psql."""
    program = _PG_DUMP if Path(_PG_DUMP).exists() else "pg_dump"
    dump = subprocess.check_output([program, "--inserts", "--no-owner", "--no-privileges", url], text=True)
    dump = re.sub(r"(?m)^--\n(--.*\n)+\n*|^-- Dumped .*\n|^\\(un)?restrict .*\n", "", dump)
    return dump.replace(";\n\n\n", ";\n").strip() + "\n"


def _write(site, path, dump):
    places = {
        site.folder.resolve(): "/srv/shop",
        site.folder: "/srv/shop",
        site.release.tree(): "/opt/bothends",
        sys.prefix: "/opt/python",
        sys.base_prefix: "/opt/python",
        ROOT: "/opt/bothends",
    }
    for here, there in places.items():
        dump = dump.replace(f"{here}/", f"{there}/")
    path.write_text(dump)
