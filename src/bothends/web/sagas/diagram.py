"""Lays out a saga's phases in one column, which fits a phone. Arrows that skip ahead pass on the right, and arrows that go back
on the left."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from textwrap import wrap
from typing import Any, NamedTuple

_LEFT, _RIGHT, _GAP, _LINE = 60, 280, 28, 17


class SagaDiagramBox(NamedTuple):
    top: int
    height: int
    lines: list[str]


class SagaDiagram(NamedTuple):
    height: int
    boxes: list[SagaDiagramBox]
    arrows: list[str]


def diagram(phases: Sequence[Mapping[str, Any]], edges: Sequence[Mapping[str, Any]]) -> SagaDiagram:
    """Returns a box for each phase and an SVG path for each edge, 360 wide. The start is a dot above the first box."""
    boxes = [SagaDiagramBox(2, 12, [])]
    for phase in phases:
        lines = wrap(phase["phase"], 26, max_lines=4, placeholder="…")
        boxes.append(SagaDiagramBox(boxes[-1].top + boxes[-1].height + _GAP, 29 + _LINE * len(lines), lines))
    places = {None: 0} | {phase["phase"]: place for place, phase in enumerate(phases, 1)}
    arrows = [_arrow(boxes, places[edge["source"]], places[edge["target"]]) for edge in edges]
    return SagaDiagram(boxes[-1].top + boxes[-1].height + 2, boxes[1:], arrows)


def _arrow(boxes: Sequence[SagaDiagramBox], start: int, end: int) -> str:
    source, target, middle = boxes[start], boxes[end], (_LEFT + _RIGHT) // 2
    if end == start + 1:
        return f"M{middle},{source.top + source.height} V{target.top}"
    reach = 1 - 0.7 ** abs(end - start)
    side, bend = (_RIGHT, _RIGHT + 100 * reach) if end > start else (_LEFT, _LEFT - 20 - 55 * reach)
    leaves, enters = source.top + source.height * 2 // 3, target.top + target.height // 3
    return f"M{side if start else middle},{leaves} H{side} C{bend:.0f},{leaves} {bend:.0f},{enters} {side},{enters}"
