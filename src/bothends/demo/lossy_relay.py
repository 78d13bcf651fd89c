"""The relay of the demo's orders service, with a broker that confirms some records but drops them.

    python -m bothends.demo.lossy_relay LEDGER INVOICE...

It drops the events of these invoices, and the first manifest. It records each in the file LEDGER, which no relay, worker or
command reads. Events that an operator resends are not dropped.
"""

from __future__ import annotations

import json
import signal
import sys
import threading
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from bothends.base.codecs import manifests, resent
from bothends.brokers.contract import BatchReport, Broker, Outgoing, Publisher


class DemoDroppedRecords(NamedTuple):
    """The events and manifests that the demo's lossy broker has dropped."""

    events: set[str]
    """The ids of the dropped events."""
    manifests: dict[int, list[str]]
    """The event ids listed in each dropped manifest, by manifest number."""

    @property
    def to_be_named(self) -> set[str]:
        """The dropped events that consumers can report as missing, which are those listed in manifests that did arrive."""
        return self.events.difference(*self.manifests.values())


def read_dropped(ledger: Path) -> DemoDroppedRecords:
    dropped = DemoDroppedRecords(set(), {})
    for line in ledger.read_text().split("\n")[:-1] if ledger.exists() else ():  # the last line may be half written
        entry = json.loads(line)
        if "event" in entry:
            dropped.events.add(entry["event"])
        else:
            dropped.manifests[entry["manifest"]] = entry["ids"]
    return dropped


class LossyBroker:
    """Wraps a broker so that it drops the events of some invoices and the first manifest, and records them in a ledger file."""

    def __init__(self, real: Broker, invoices: Collection[str], ledger: Path) -> None:
        self._real = real
        self._invoices = invoices
        self._ledger = ledger

    def publisher(self, name: str) -> DemoLossyPublisher:
        return DemoLossyPublisher(self._real.publisher(name), self.loses)

    def loses(self, record: Outgoing) -> bool:
        if record.topic.endswith(manifests.SUFFIX):
            manifest, pages = manifests.decode(record.value)
            if manifest.number != 1 or manifest.again:
                return False
            self._note(manifest=manifest.number, ids=[id for _, by_type in pages for ids in by_type.values() for id in ids])
        elif resent.find(record.headers) is None and json.loads(record.value or b"")["invoice"] in self._invoices:
            self._note(event=dict(record.headers)["ce_id"].decode())
        else:
            return False
        return True

    def _note(self, **entry: object) -> None:
        with self._ledger.open("a") as file:
            file.write(json.dumps(entry) + "\n")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


class DemoLossyPublisher:
    """Wraps a publisher: drops the records for which ``loses`` returns True, but reports them as confirmed."""

    def __init__(self, real: Publisher, loses: Callable[[Outgoing], bool]) -> None:
        self._real = real
        self._loses = loses
        self._sent = 0
        self._batches: dict[int, tuple[int, list[int]]] = {}
        """Maps the real publisher's batch number to the caller's batch number and the original indexes of the records sent."""
        self._lost: list[BatchReport] = []
        """Pending reports for batches whose records were all dropped."""

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        left = [index for index, record in enumerate(records) if not self._loses(record)]
        if not left:
            self._lost.append(BatchReport(batch, {}))
            return
        self._real.send(self._sent + 1, [records[index] for index in left])
        self._sent += 1
        self._batches[self._sent] = batch, left

    def poll(self, timeout_s: float) -> list[BatchReport]:
        return self._told(self._real.poll(0.0 if self._lost else timeout_s))

    def close(self, timeout_s: float) -> list[BatchReport]:
        return self._told(self._real.close(timeout_s))

    def _told(self, reports: Sequence[BatchReport]) -> list[BatchReport]:
        translated, self._lost = self._lost, []
        for report in reports:
            batch, left = self._batches.pop(report.batch)
            translated.append(BatchReport(batch, {left[index]: error for index, error in report.failures.items()}))
        return translated

    def pending(self) -> int:
        return self._real.pending() + len(self._lost)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


def main() -> None:
    from bothends.base.config.resolving import need_broker
    from bothends.brokers import open_broker
    from bothends.engine.relay import Relay
    from bothends.engine.relay.settings import RelaySettings
    from bothends.features import wiring
    from bothends.service.application import load
    from bothends.stores import open_store
    from bothends.telemetry import logs

    stop = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    outbox = load("bothends.demo.app").outboxes("orders")[0]
    logs.setup(outbox.settings.log_format, outbox.settings.log_level, role="relay")
    broker: Any = LossyBroker(open_broker(need_broker(outbox.settings)), set(sys.argv[2:]), Path(sys.argv[1]))
    settings = RelaySettings(
        keeps={service.source: service.outbox_keep.total_seconds() for service in outbox.services if service.outbox_keep},
        lease_s=outbox.settings.lease_s,
        source=outbox.source,
        runtime_dir=outbox.settings.runtime_dir,
    )
    Relay(open_store(outbox.url, outbox.schema), broker, settings=settings, name="losing", hooks=wiring.relay_hooks).run(stop)
    broker.close()


if __name__ == "__main__":
    main()
