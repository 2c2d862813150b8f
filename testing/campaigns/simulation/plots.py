"""Draws the plots of publish.py as SVG."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

COLOURS = ["#0072b2", "#d55e00", "#009e73", "#555555"]
PANEL_WIDTH = 310
UNITS = [("operation", "none"), ("broadcast", "6 4")]
# For each profile and rate, the messages per operation and per broadcast.
Costs = dict[str, dict[int, list[float]]]


@dataclass
class Panel:
    """One plot with a logarithmic y axis. Each series maps positions on the x axis to values."""

    title: str
    series: Mapping[str, Mapping[float, float]]

    def draw(self, ticks: Mapping[float, str], colours: Mapping[str, str], joined: bool) -> list[str]:
        logs = [math.log10(value) for points in self.series.values() for value in points.values()]
        low, high = math.floor(min(logs)), math.floor(max(logs)) + 1

        def x(position: float) -> float:
            return round(72 + 204 * (position - min(ticks)) / (max(ticks) - min(ticks) or 1), 1)

        def y(value: float) -> float:
            return round(250 - 215 * (math.log10(value) - low) / (high - low), 1)

        parts = [f'<text x="12" y="18">{self.title}</text>']
        parts += [f'<text x="{x(at)}" y="270" text-anchor="middle">{label}</text>' for at, label in ticks.items()]
        for mark in (10.0**power for power in range(low, high + 1)):
            parts.append(f'<path d="M58 {y(mark)}H292" stroke="#ddd"/>')
            parts.append(f'<text x="52" y="{y(mark) + 4}" text-anchor="end">{mark:,g}</text>')
        for name, points in self.series.items():
            if joined:
                line = " ".join(f"{x(at)},{y(value)}" for at, value in points.items())
                parts.append(f'<path d="M{line}" fill="none" stroke="{colours[name]}" stroke-width="2"/>')
            parts += [f'<circle cx="{x(at)}" cy="{y(to)}" r="4" fill="{colours[name]}"/>' for at, to in points.items()]
        return parts


def plot(panels: Sequence[Panel], ticks: Mapping[float, str], axis: str, *, joined: bool) -> str:
    """Draws the panels side by side as an SVG, with one legend."""
    width = PANEL_WIDTH * len(panels)
    colours = dict(zip(dict.fromkeys(name for panel in panels for name in panel.series), COLOURS, strict=False))
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="330" font-family="sans-serif" font-size="12">'
    ]
    parts.append(f'<rect width="{width}" height="330" fill="white"/>')
    for index, panel in enumerate(panels):
        parts += [f'<g transform="translate({index * PANEL_WIDTH})">', *panel.draw(ticks, colours, joined)]
        parts.append(f'<text x="174" y="288" text-anchor="middle">{axis}</text></g>')
    for index, (name, colour) in enumerate(colours.items()):
        parts.append(f'<circle cx="{62 + 200 * index}" cy="311" r="4" fill="{colour}"/>')
        parts.append(f'<text x="{72 + 200 * index}" y="315">{name}</text>')
    return "\n".join([*parts, "</svg>\n"])


def plot_rates(costs: Costs, rates: list[int], limit: int) -> str:
    def x(rate: int) -> float:
        return round(50 + 540 * math.log(rate) / math.log(max(2, *rates)), 1)

    def y(messages: float) -> float:
        return round(300 - 135 * math.log10(messages), 1)

    parts = ['<rect width="620" height="350" fill="white"/>', '<text x="12" y="16">messages</text>']
    parts.append('<text x="320" y="340" text-anchor="middle">operations per second</text>')
    parts += [f'<text x="{x(rate)}" y="318" text-anchor="middle">{rate}</text>' for rate in rates]
    for mark in (1, 3, 10, limit, 100):
        parts.append(f'<path d="M50 {y(mark)}H590" stroke="{"black" if mark == limit else "#ddd"}"/>')
        parts.append(f'<text x="42" y="{y(mark) + 4}" text-anchor="end">{mark}</text>')
    parts.append(f'<text x="590" y="{y(limit) - 6}" text-anchor="end">limit per operation</text>')
    legend_y = 222
    for (profile, cells), colour in zip(costs.items(), COLOURS, strict=False):
        for index, (unit, dashes) in enumerate(UNITS):
            line = " ".join(f"{x(rate)},{y(cell[index])}" for rate, cell in cells.items())
            style = f'fill="none" stroke="{colour}" stroke-width="2" stroke-dasharray="{dashes}"'
            parts.append(f'<path d="M{line} M60 {legend_y}h26" {style}/>')
            parts.append(f'<text x="92" y="{legend_y + 4}">{profile}, per {unit}</text>')
            legend_y += 21
    head = '<svg xmlns="http://www.w3.org/2000/svg" width="620" height="350" font-family="sans-serif" font-size="13">'
    return "\n".join([head, *parts, "</svg>\n"])
