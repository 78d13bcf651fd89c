"""A real PostgreSQL for both services and as the broker. Its clock moves with that of the history."""

import itertools
import time

from bothends.brokers import time_limit
from bothends.brokers.log import groups
from bothends.stores.postgresql.log_tables import BrokerDatabaseConnection
from tests.acceptance.aged import AgedServer
from tests.acceptance.servers import servers
from tests.histories.grounds.ground import Ground

from serving.machine import Unavailable  # isort: skip (``servers`` adds its folder to the path)

_VERSION = 15
_SEVERAL_TICKS_S = 120.0


class _OnPostgresql(Ground):
    has_leaps = True
    settle_s = 60
    compare_s = 100
    databases = None
    """The first name of each part's database."""

    def __enter__(self):
        self._numbers = itertools.count(1)
        self._folder = self.enter_context(servers())
        self.server = self._new_server()
        self.clock.on_forward = self.server.age
        self._names = dict(self.databases)
        for name in set(self._names.values()):
            self.server.create(name)
        if not self.has_threads:
            _let_the_broker_wait_in_ticks()
        return self

    def __exit__(self, *reason):
        with self.pace.held():
            return super().__exit__(*reason)

    @property
    def urls(self):
        return {part: self.server.url_of(name) for part, name in self._names.items()}

    def _new_server(self):
        with self.pace.held():
            server = AgedServer(_VERSION, self._folder, f"server{next(self._numbers)}", wal_level="replica")
            server.home.mkdir()
            server.start()
        return server

    def _new_database(self, parts):
        name = f"database{next(self._numbers)}"
        self.server.create(name)
        self._names |= dict.fromkeys(parts, name)

    def replace_broker(self):
        self._new_database(["broker"])

    def expire(self, before_s):
        """Removes nothing, since relays do that."""
        return [record for record in self.records() if record.timestamp_ms < before_s * 1000]

    def back_up(self):
        dumps = {name: self.server.dump(name, f"dump{next(self._numbers)}") for name in set(self._names.values())}
        return {part: dumps[name] for part, name in self._names.items()}

    def restore(self, backup, part, *, anew=False):
        """Over the old database, or with ``anew`` into a new one. Returns the errors that `pg_restore` has ignored."""
        if anew:
            self._new_database(self.parts_with(part))
        try:
            self.server.restore(backup[part], self._names[part], *(() if anew else ("--clean", "--if-exists")))
        except Unavailable as error:
            if anew or "errors ignored on restore" not in str(error):
                raise
            return [line for line in str(error).splitlines() if line.startswith("pg_restore:")]
        return []

    def move(self, *, to_another_cluster):
        """Dumps everything, and restores it into new databases."""
        backup = self.back_up()
        if to_another_cluster:
            self.server.stop()
            self.server = self._new_server()
        for part in {name: part for part, name in self._names.items()}.values():
            self.restore(backup, part, anew=True)

    def promote(self):
        with self.pace.held():
            self.server.fail_over()

    def upgrade(self):
        with self.pace.held():
            self.server.upgrade()


class OneDatabaseGround(_OnPostgresql):
    """As in Django by default."""

    databases = dict.fromkeys(("shop", "stock", "broker"), "everything")


class ThreeDatabasesGround(_OnPostgresql):
    databases = {part: part for part in ("shop", "stock", "broker")}  # noqa: RUF012 - is never changed


def _let_the_broker_wait_in_ticks():
    """A reader that waited at its socket would keep the other threads from running."""
    plain = BrokerDatabaseConnection.notifications

    def notifications(connection, timeout_s):
        if found := plain(connection, 0.0):
            return found
        time.sleep(timeout_s)
        return plain(connection, 0.0)

    BrokerDatabaseConnection.notifications = notifications
    groups.LEASE_S = time_limit.POLL_S = _SEVERAL_TICKS_S
