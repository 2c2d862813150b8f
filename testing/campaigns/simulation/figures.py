"""Runs the lab and draws plots for the campaigns that publish figures. LAB is the program."""

import json
import math
import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
LAB = os.environ.get("LAB") or ROOT / "target/release/rumormill-lab"
COLOURS = ["#0072b2", "#d55e00", "#009e73", "#555555"]
PANEL_WIDTH = 310


def judge(options: str, *more: str) -> Any:
    """Returns the judgement of one run, or exits if the run is invalid."""
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run([LAB, *options.split(), "--results", folder, *more], capture_output=True, text=True)
        if done.returncode != 0:
            sys.exit(f"{options} {' '.join(more)}:\n{done.stdout}{done.stderr}")
        return json.loads(Path(folder, "latest/results.json").read_text())["judgement"]


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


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
