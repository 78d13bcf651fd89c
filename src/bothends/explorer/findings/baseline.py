"""Decides which harms of one exploration are accepted, and which entries of the baseline are stale."""

from __future__ import annotations

import os
import re
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from inspect import getclosurevars, isfunction
from pathlib import Path
from typing import NamedTuple

from bothends.errors import ConfigError
from bothends.explorer.findings.baseline_file import REASON_MIN, BaselineFileEntry, is_reason, read_baseline, update_baseline
from bothends.explorer.findings.harms import HarmKind, HarmTriggerKind, ObservedHarm
from bothends.explorer.findings.reports import Report
from bothends.explorer.functions.callables import class_of
from bothends.explorer.functions.expressions import CompiledCliCallArguments
from bothends.explorer.functions.samples import SampleCallArguments, SampleHttpRequest
from bothends.explorer.loops.code import StandaloneUserCode
from bothends.explorer.simulations import CheckerSimulation

_ALL = "all"
_DEPTH_MAX = 8
_ID = re.compile(r"/(?!v\d+(?:/|$))[^/]*\d[^/]*")


class BaselineAcceptRequest(NamedTuple):
    """One ``--accept`` option: a request to add the harms whose text begins with ``start`` (or all harms) to the baseline, with
    a ``reason``."""

    start: str
    reason: str

    @classmethod
    def parse(cls, text: str) -> BaselineAcceptRequest:
        """Reads the text of ``--accept``. Raises ConfigError."""
        start, _, reason = (" ".join(part.split()) for part in text.partition(": "))
        if not start or not is_reason(reason):
            raise ConfigError(
                f"--accept {text!r} needs a harm, a colon, and a reason of at least {REASON_MIN} characters; write the first "
                f"words of the harm, or {_ALL}, as in 'deliveries doubled: one row for each attempt, on purpose'"
            )
        return cls(start, reason)

    def fits(self, harm: str) -> bool:
        words = (f"{harm} ", f"{harm} ".removeprefix("call "))
        return self.start == _ALL or any(spelling.startswith(f"{self.start} ") for spelling in words)


@dataclass(slots=True)
class AcceptedHarmsBaseline:
    """Tracks which harms of one exploration the baseline file (``entries``) or ``--accept`` (``wishes``) accepts.

    ``codes`` maps each consumer and function of the exploration to its name in the file. ``found_by`` is the name of the
    exploration itself.
    """

    entries: Sequence[BaselineFileEntry] = ()
    wishes: Sequence[BaselineAcceptRequest] = ()
    found_by: str = ""
    codes: Mapping[str, str] = field(default_factory=dict)
    _listed: set[tuple[str, str]] = field(init=False)
    _met: set[tuple[str, str]] = field(default_factory=set)
    """The code and the text of each accepted harm that a run has had."""

    def __post_init__(self) -> None:
        self._listed = {(entry.code, harm) for entry in self.entries for harm in entry.harms}

    def accept(self, consumer: str, harm: ObservedHarm) -> bool:
        """Notes that a run has had the harm, and returns whether it is accepted. A broken invariant never is, since it would
        hide its own further assertions."""
        keys = [(self.codes.get(consumer, consumer), text) for text in harm.spellings if harm.how is not HarmKind.BROKEN]
        met = [key for key in keys if key in self._listed] or [key for key in keys if self._requested_reason(key[1])][:1]
        self._met.update(met)
        return bool(met)

    def _requested_reason(self, harm: str) -> str | None:
        """Returns the reason of the ``--accept`` option that matches ``harm`` most specifically, or None if none matches."""
        fitting = [wish for wish in self.wishes if wish.fits(harm)]
        return max(fitting, key=lambda wish: (wish.start != _ALL, len(wish.start))).reason if fitting else None

    def accepted(self) -> list[BaselineFileEntry]:
        """Returns the entries of the baseline file, reduced to the harms that occurred in the runs."""
        kept = (replace(entry, harms=tuple(h for h in entry.harms if (entry.code, h) in self._met)) for entry in self.entries)
        return [entry for entry in kept if entry.harms]

    def added(self) -> list[BaselineFileEntry]:
        """Returns the new baseline entries that ``--accept`` asks for: one for each checked function or consumer and reason."""
        groups: dict[tuple[str, str], list[str]] = {}
        for code, harm in sorted(self._met - self._listed):
            groups.setdefault((code, self._requested_reason(harm) or ""), []).append(harm)
        return [BaselineFileEntry(code, tuple(harms), reason, self.found_by) for (code, reason), harms in groups.items()]

    def idle_wishes(self) -> list[str]:
        """Returns the ``--accept`` prefixes that matched no harm in any run."""
        return [wish.start for wish in self.wishes if not any(wish.fits(harm) for _, harm in self._met)]

    def stale(self, depth: int) -> list[BaselineFileEntry]:
        """Returns the baseline entries that belong to this exploration, reduced to the harms that occurred in no run. Only
        valid if the exploration was complete."""

        def is_stale(code: str, harm: str) -> bool:
            return (code, harm) not in self._met and (depth == 2 or f" by {HarmTriggerKind.PAIR}" not in harm)

        codes = self.codes.values()
        relevant = [entry for entry in self.entries if entry.code in codes and entry.found_by in ("", self.found_by)]
        left = (replace(entry, harms=tuple(harm for harm in entry.harms if is_stale(entry.code, harm))) for entry in relevant)
        return [entry for entry in left if entry.harms]


@dataclass(frozen=True, slots=True)
class BaselineOptions:
    """The arguments of ``explore`` about the baseline. The file is read before the exploration, and written after it."""

    path: Path | None
    entries: Sequence[BaselineFileEntry]
    wishes: Sequence[BaselineAcceptRequest]
    prune: bool

    @classmethod
    def read(cls, path: str | os.PathLike[str] | None, accept: Sequence[str], prune: bool) -> BaselineOptions:
        """Parses the ``accept`` texts, and reads the baseline file at ``path``. Raises ConfigError."""
        wishes = [BaselineAcceptRequest.parse(text) for text in ([accept] if isinstance(accept, str) else accept)]
        if path is None:
            if wishes or prune:
                raise ConfigError("--accept and --prune need a baseline; name its file with --baseline (in Python: baseline=)")
            return cls(None, (), (), False)
        return cls(Path(path).absolute(), read_baseline(Path(path), may_be_missing=bool(wishes)), wishes, prune)

    def baseline(self, simulation: CheckerSimulation, name: str | None) -> AcceptedHarmsBaseline:
        """Builds the baseline for one simulation. ``name`` is the name of the case or the test."""
        if self.path is None:
            return AcceptedHarmsBaseline()
        user_code = simulation.own
        codes = {consumer.name: consumer.name for service in simulation.services for consumer in service.consumers.values()}
        codes[""] = simulation.services[0].name if user_code is None else _name_of(user_code)
        if user_code is not None:
            codes[user_code.name] = codes[""]
        samples = (
            () if user_code is None else user_code.messages,
            getattr(simulation.then, "__name__", None),
            len(simulation.stand_ins),
        )
        return AcceptedHarmsBaseline(self.entries, self.wishes, name or _fingerprint(samples), codes)

    def write(self, report: Report) -> Report:
        """Updates the baseline file: adds the harms that ``--accept`` matched, and removes stale ones with ``--prune``. Returns
        the report with notes on what was removed.

        ``--accept`` creates the file even without a harm, so that the next check finds it. Raises ConfigError.
        """
        added = report.accepted if self.wishes else ()
        removed = report.stale if self.prune else ()
        if self.path is None or not (added or removed or (self.wishes and report.ok and not self.path.exists())):
            return report
        update_baseline(self.path, added, removed)
        pruned = (f"removed from the baseline: {harm}" for entry in removed for harm in entry.harms)
        return replace(report, notes=(*report.notes, *pruned), stale=() if removed else report.stale)


def _name_of(user_code: StandaloneUserCode) -> str:
    """Returns the name of the checked code in the baseline file, usually ``module:function``. Where that would be the same for
    different code, as for an application, the name is made of the requests without their ids."""
    written = user_code.written
    written = getattr(written, "view_class", None) or getattr(written, "cls", written)
    if isfunction(written) and "<locals>" in written.__qualname__:  # a decorator without functools.wraps hides the function
        enclosed = getclosurevars(written).nonlocals.values()
        inner = [value for value in enclosed if isfunction(value) and value.__name__ != user_code.name]
        if len(inner) == 1 and inner[0].__qualname__ == inner[0].__name__:
            written = inner[0]
    if (owner := class_of(user_code.function)) is not None:  # the method may be inherited
        return f"{owner.__module__}:{owner.__qualname__}.{written.__name__}"
    name = getattr(written, "__qualname__", None)
    requests = {
        f"{sample.verb} {_ID.sub('/*', sample.path.partition('?')[0])}"
        for sample in user_code.messages
        if isinstance(sample, SampleHttpRequest)
    }
    if requests and (name is None or "<" in name):
        return ", ".join(sorted(requests))
    return f"{written.__module__}:{name or user_code.name}"


def _fingerprint(samples: object) -> str:
    """Returns a checksum of the sample calls. It distinguishes two checks of one function without revealing their values, which
    may be secret."""
    return f"calls {zlib.crc32(ascii(_literal(samples)).encode()):08x}"


def _literal(value: object, depth: int = _DEPTH_MAX) -> object:
    """Reduces a sample value to literals that are the same in every process. Other objects become their class name, since their
    text may contain an address, or query a database."""
    if isinstance(value, CompiledCliCallArguments):
        return value.text
    if isinstance(value, SampleCallArguments | SampleHttpRequest):
        value = [getattr(value, member.name) for member in fields(value)]
    if isinstance(value, dict | frozendict):
        value = list(value.items())
    if isinstance(value, list | tuple) and depth:
        return [_literal(part, depth - 1) for part in value]
    return value if isinstance(value, str | bytes | int | float) else type(value).__name__
