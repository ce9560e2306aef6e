"""The chart of CPU against size, as SVG. It has no background, and its colours read on light and dark pages. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator

from benchmarks.network.costs import APIS, SIZED, SIZES, ratio
from benchmarks.results import Results

#: The file beside the page.
NAME = "grpcio-cost.svg"
#: The colour and the dashes of each shape, so that the lines also differ without colours.
STROKES = (("#3b82f6", "none"), ("#d97706", "7 4"), ("#0d9488", "2 4"))
INK = "#7c8595"
WIDTH = 760
HEIGHT = 350
#: Pixels of a panel's plot, and of its distance to the chart's left, the next panel, and the chart's top.
PANEL_WIDTH = 305
PANEL_HEIGHT = 220
LEFT = 55
GAP = 70
TOP = 65
#: The ratio between two lines of the grid.
GRID = 0.25


def chart(results: Results) -> str | None:
    """Return a panel for each API, with a line for each shape; None unless all points were measured."""
    medians = {}
    for api in APIS:
        for shape in SIZED:
            spreads = [ratio(results, api, shape, size) for size in SIZES]
            if None in spreads:
                return None
            medians[api, shape.name] = [spread.median for spread in spreads if spread is not None]
    steps = math.ceil(max(1.1, *map(max, medians.values())) / GRID)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="system-ui, sans-serif"'
        f' font-size="14" fill="{INK}">',
        "<title>CPU against the size of a message, divided by grpcio's</title>",
        f'<text x="{LEFT}" y="20" font-weight="600" font-size="16">CPU of client and server ÷ grpcio\'s,'
        " by the size of a message (less is better)</text>",
    ]
    for index, api in enumerate(APIS):
        parts.append(f'<g transform="translate({LEFT + index * (PANEL_WIDTH + GAP)} {TOP})">')
        parts += _axes(api, steps)
        for shape, stroke in zip(SIZED, STROKES, strict=True):
            heights = [_y(median, steps) for median in medians[api, shape.name]]
            parts += _line(list(zip(map(_x, SIZES), heights, strict=True)), *stroke)
        parts.append("</g>")
    for index, (shape, stroke) in enumerate(zip(SIZED, STROKES, strict=True)):
        left = LEFT + index * 210
        parts += _line([(left, HEIGHT - 15), (left + 36, HEIGHT - 15)], *stroke)
        parts.append(f'<text x="{left + 46}" y="{HEIGHT - 10}">{shape.name}</text>')
    return "\n".join([*parts, "</svg>", ""])


def _x(size: int) -> float:
    return PANEL_WIDTH * math.log(size / min(SIZES)) / math.log(max(SIZES) / min(SIZES))


def _y(value: float, steps: int) -> float:
    return PANEL_HEIGHT * (1 - value / (steps * GRID))


def _axes(api: str, steps: int) -> Iterator[str]:
    yield f'<text y="-14" font-weight="600">{api}</text>'
    for value in (step * GRID for step in range(steps + 1)):
        y = _y(value, steps)
        weight = 'stroke-width="1.5"' if value == 1 else 'stroke-opacity="0.25"'
        yield f'<path d="M0 {y:.1f}h{PANEL_WIDTH}" stroke="{INK}" {weight}/>'
        yield f'<text x="-10" y="{y + 5:.1f}" text-anchor="end">{value:g}</text>'
    yield f'<text x="2" y="{_y(1, steps) - 6:.1f}">grpcio</text>'
    for size, name in SIZES.items():
        yield f'<text x="{_x(size):.1f}" y="{PANEL_HEIGHT + 20}" text-anchor="middle" font-size="13">{name}</text>'


def _line(points: list[tuple[float, float]], colour: str, dashes: str) -> Iterator[str]:
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    yield f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2.5" stroke-dasharray="{dashes}"/>'
    for x, y in points:
        yield f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3.5" fill="{colour}"/>'
