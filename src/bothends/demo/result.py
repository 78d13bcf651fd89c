"""The result of a demo run, and the rule that decides whether it is ok."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field

from bothends.demo.audit import DemoAuditFindings


@dataclass
class EventLossResult:
    """The counts of a demo run with ``--faults loss``. They appear under ``loss`` in the JSON output."""

    dropped: int = 0
    """Events that the broker confirmed and lost."""
    manifests_dropped: int = 0
    named: int = 0
    """Events that consumers reported as missing. They cannot report the events of a lost manifest."""
    named_wrongly: int = 0
    """Events and manifests reported as missing although they were not lost. Counted per consumer, as are the next two
    fields."""
    not_named: int = 0
    late: int = 0
    """Events that were resent after later ones of their key, became dead letters, and were redriven."""
    seconds_to_naming: float | None = None
    """The longest time that a consumer took from catching up with the broker to reporting all of its missing events."""
    commands: list[str] = field(default_factory=list)


@dataclass
class DemoResult:
    """The counts and verdict of a demo run. Its fields are the keys of the ``--json`` output.

    ``deliveries``, ``duplicates`` and ``conflicts`` are sums of the workers' own counts. They are lower bounds, since the last
    counts of a killed worker are missing.
    """

    events: int = 0
    """Orders placed."""
    published: int = 0
    """Records in the topics."""
    deliveries: int = 0
    duplicates: int = 0
    conflicts: int = 0
    parked: int = 0
    dead: int = 0
    lost: int = 0
    double_effects: int = 0
    order_violations: int = 0
    kills: int = 0
    acks_lost: int = 0
    outages: int = 0
    seconds: float = 0.0
    events_per_second: float = 0.0
    ok: bool = False
    unexpected: int = 0
    wrong_sums: int = 0
    charges: int = 0
    run: str = ""
    seed: int = 0
    sources: dict[str, int] = field(default_factory=dict)
    """How often relays have begun to read from each source, by their logs: ``poll``, ``wal``, ``message``, ``standby``."""
    problems: list[str] = field(default_factory=list)
    """The reasons why the run is not ok, and faults that could not be applied, in words."""
    loss: EventLossResult | None = None

    def take(self, findings: DemoAuditFindings) -> None:
        for name in ("lost", "double_effects", "order_violations", "unexpected", "wrong_sums"):
            setattr(self, name, getattr(findings, name))
        self.problems += findings.examples

    def judge(self, *, settled: bool) -> None:
        """Sets ``ok`` if every event has been handled (``settled``) and all error counts are zero."""
        wrong = (
            self.lost,
            self.double_effects,
            self.order_violations,
            self.conflicts,
            self.parked,
            self.dead,
            self.unexpected,
            self.wrong_sums,
            self.loss and (self.loss.named_wrongly or self.loss.not_named),
        )
        self.ok = settled and not any(wrong)

    def to_json(self) -> dict[str, object]:
        return {name: value for name, value in asdict(self).items() if name != "loss" or value is not None}
