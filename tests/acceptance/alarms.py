"""Alarms: with ``outbox_keep`` on a broker that loses nothing, any word of a loss is a false one."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Any

from bothends.admin.status import consumer_status
from bothends.demo.operator import last_manifest, of_consumer
from bothends.features.lost_events import missing_events
from bothends.stores import open_store
from bothends.stores.steps import run
from tests.acceptance.ground import Ground

REASONS = ("late", "maybe_handled")


class Alarms:
    def __init__(self, here: Ground, tell: Callable[[str], None]) -> None:
        self._here, self._tell, self._store = here, tell, open_store(here.url)
        self._raised: dict[str, str] = {}
        """The first words of each kind."""
        self._samples = self._unverified = 0
        self._verified = False

    def look(self) -> None:
        """Samples what ``health`` finds about the comparison."""
        admin = self._store.admin
        with closing(self._store.connect(name="prove")) as connection:
            for status in run(consumer_status(admin), connection):
                status |= run(missing_events.verification(admin, status["consumer"], status["topics"], None), connection)
                status["verified"] = [one | {"overdue": False} for one in status["verified"]]
                self._samples += bool(status["verified"])
                self._unverified = sum(one["unverified"] for one in status["verified"])
                for problem in missing_events.problems(status):
                    self._raise(problem.kind, problem.what)

    def is_verified(self) -> bool:
        """Whether the consumer has found every published event: until then an alarm may still come."""
        self.look()
        with closing(self._store.connect(name="prove")) as connection:
            last = run(last_manifest(self._store.admin), connection)
            self._verified = bool(last) and run(of_consumer(self._store.admin, self._here.group, last), connection).verified
        return self._verified

    def _raise(self, kind: str, what: str) -> None:
        if kind not in self._raised:
            self._raised[kind] = what
            self._tell(f"ALARM {kind}: {what}")

    def judged(self, result: dict[str, Any]) -> dict[str, Any]:
        """Adds dead letters, and what workers have logged between two samples."""
        for reason, error in self._here.dead():
            if reason in REASONS:
                self._raise(reason, error)
        for process in self._here.fleet.processes.values():
            for line in process.log_lines():
                if line.get("event") == "events_missing":
                    self._raise("events_missing", str(line))
        return result | {
            "alarms": self._raised,
            "samples": self._samples,
            "verified": self._verified,
            "unverified": self._unverified,
            "manifests": int(self._here.ask("select coalesce(max(number), 0) from bothends.sources")),
            "ok": result["ok"] and not self._raised and self._verified and not self._unverified,
        }
