#!/usr/bin/env python3
"""Measures messages by rate: 25 simulated nodes, 100 ms apart, for 200 s under partitions.

Prints the worst run of each cell, and exits with 1 if a run is invalid or the default exceeds its limit. LAB is the
program (target/release/rumormill-lab).
"""

import argparse
import math
import sys
from pathlib import Path

from figures import judge

LIMIT = 30
# The default's limits that differ from LIMIT, by rate.
LIMITS = {1: 40, 5: 26}
COLOURS = {"default": "#0072b2", "low-latency": "#d55e00"}
UNITS = [("operation", "none"), ("broadcast", "6 4")]
# For each profile and rate, the messages per operation and per broadcast.
Costs = dict[str, dict[int, list[float]]]


def simulate(profile: str, rate: int, seed: int) -> tuple[float, float]:
    options = f"sim --node-count 25 --latency 100 --time-limit 200 --nemesis partition --rate {rate} --seed {seed}"
    node = [] if profile == "default" else ["--", "--profile", profile]
    run = judge(options, *node)
    return run["messages_per_op"], run["messages_per_op"] * run["invocations"] / run["set"]["attempted"]


def plot(costs: Costs, rates: list[int]) -> str:
    def x(rate: int) -> float:
        return round(50 + 540 * math.log(rate) / math.log(max(2, *rates)), 1)

    def y(messages: float) -> float:
        return round(300 - 135 * math.log10(messages), 1)

    parts = ['<rect width="620" height="350" fill="white"/>', '<text x="12" y="16">messages</text>']
    parts.append('<text x="320" y="340" text-anchor="middle">operations per second</text>')
    parts += [f'<text x="{x(rate)}" y="318" text-anchor="middle">{rate}</text>' for rate in rates]
    for mark in (1, 3, 10, LIMIT, 100):
        parts.append(f'<path d="M50 {y(mark)}H590" stroke="{"black" if mark == LIMIT else "#ddd"}"/>')
        parts.append(f'<text x="42" y="{y(mark) + 4}" text-anchor="end">{mark}</text>')
    parts.append(f'<text x="590" y="{y(LIMIT) - 6}" text-anchor="end">limit per operation</text>')
    legend_y = 222
    for profile, cells in costs.items():
        for index, (unit, dashes) in enumerate(UNITS):
            line = " ".join(f"{x(rate)},{y(cell[index])}" for rate, cell in cells.items())
            style = f'fill="none" stroke="{COLOURS[profile]}" stroke-width="2" stroke-dasharray="{dashes}"'
            parts.append(f'<path d="M{line} M60 {legend_y}h26" {style}/>')
            parts.append(f'<text x="92" y="{legend_y + 4}">{profile}, per {unit}</text>')
            legend_y += 21
    head = '<svg xmlns="http://www.w3.org/2000/svg" width="620" height="350" font-family="sans-serif" font-size="13">'
    return "\n".join([head, *parts, "</svg>\n"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rates", type=int, nargs="+", default=[1, 2, 3, 5, 10, 30])
    parser.add_argument("--seeds", type=int, default=4)
    parser.add_argument("--plot", type=Path, metavar="FILE", help="also measure low-latency, and draw both")
    options = parser.parse_args()
    costs: Costs = {profile: {} for profile in (COLOURS if options.plot else ["default"])}
    for profile, cells in costs.items():
        for rate in options.rates:
            runs = [simulate(profile, rate, seed) for seed in range(options.seeds)]
            cells[rate] = [max(column) for column in zip(*runs, strict=True)]
            print(f"{profile}, rate {rate}: {cells[rate][0]:.1f} per operation, {cells[rate][1]:.1f} per broadcast")
    if options.plot:
        options.plot.write_text(plot(costs, options.rates))
    exceeded = [rate for rate, cell in costs["default"].items() if cell[0] >= LIMITS.get(rate, LIMIT)]
    for rate in exceeded:
        print(f"the default exceeds {LIMITS.get(rate, LIMIT)} messages per operation at rate {rate}")
    return int(bool(exceeded))


if __name__ == "__main__":
    sys.exit(main())
