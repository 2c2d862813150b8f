#!/usr/bin/env python3
"""Measures a table of docs/results.md, prints its rows, and optionally draws its plot.

The status is 1 if a run is invalid, or if the default needs 30 messages per operation or more at a rate of at least
two. All jobs but `layouts` run the lab, which LAB names (target/release/rumormill-lab). compare.py finds regressions.
"""

import argparse
import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import Any

import probe
from plots import Costs, Panel, plot, plot_rates
from probe import ROOT

LAB = os.environ.get("LAB") or ROOT / "target/release/rumormill-lab"
MESSAGE_LIMIT = 30
LIMIT_FROM_RATE = 2
DELAY_MS = 100
TREE_NODES = 25
# The command and the last arguments for each kind of node.
NODES = {
    "default": ["sim"],
    "low-latency": ["sim", "--", "--profile", "low-latency"],
    "Python tree": ["test", "--bin", str(ROOT / "lab/examples/challenges/broadcast_tree.py")],
}
LAYOUT_TITLES = {"mesh": "8 in range", "star": "star of 8", "line": "line of 8", "grid": "5 × 5 grid"}
SWEEP = "sweep --strategies rumor,relay --fanouts 1,2,3 --intervals-ms 50,100,200,350,900,1650"
# The settings of that sweep which the manual recommends, each with the end of its label.
RECOMMENDED = {
    "rumor 1 / 350": "",
    "rumor 2 / 200": ", the default",
    "rumor 3 / 50": "",
    "rumor 3 / 100": "",
    "relay 100": ", `lan`",
    "relay 350": ", `low-latency`",
    "relay 900": ", `balanced`",
    "relay 1650": ", `low-traffic`",
}
Series = dict[str, dict[float, float]]


def judge(node: str, options: str, seed: int) -> Any:
    """Returns the judgement of one run of the lab, or exits if the run is invalid."""
    command, *more = NODES[node]
    arguments = f"{command} --latency {DELAY_MS} {options} --seed {seed}".split()
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run([LAB, *arguments, "--results", folder, *more], capture_output=True, text=True)
        if done.returncode != 0:
            sys.exit(f"{' '.join(arguments + more)}:\n{done.stdout}{done.stderr}")
        return json.loads(Path(folder, "latest/results.json").read_text())["judgement"]


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def rates(options: argparse.Namespace) -> list[str]:
    """Messages by rate: the worst run on 25 nodes, for 200 s under partitions."""
    costs: Costs = {node: {} for node in (["default", "low-latency"] if options.plot else ["default"])}
    for rate in options.rates:
        for node, cells in costs.items():
            load = f"--node-count 25 --time-limit 200 --nemesis partition --rate {rate}"
            runs = [judge(node, load, seed) for seed in range(options.seeds)]
            per_broadcast = (run["messages_per_op"] * run["invocations"] / run["set"]["attempted"] for run in runs)
            cells[rate] = [max(run["messages_per_op"] for run in runs), max(per_broadcast)]
        print_row(rate, *(f"{value:.1f}" for cells in costs.values() for value in cells[rate]))
    if options.plot:
        options.plot.write_text(plot_rates(costs, options.rates, MESSAGE_LIMIT))
    limited = {rate: cell[0] for rate, cell in costs["default"].items() if rate >= LIMIT_FROM_RATE}
    return [f"at rate {rate}" for rate, messages in limited.items() if messages >= MESSAGE_LIMIT]


def sizes(options: argparse.Namespace) -> list[str]:
    """Messages, bytes and latency by cluster size: 100 operations per second for 20 s."""
    titles = ["messages per operation", "kB per operation", "median ms until the last node"]
    columns: list[Series] = [defaultdict(dict) for _ in titles]
    exceeded = []
    for nodes in options.nodes:
        for name in NODES if options.plot else ["default"]:
            if name == "Python tree" and nodes != TREE_NODES:
                continue
            runs = [judge(name, f"--node-count {nodes} --rate 100 --time-limit 20", n) for n in range(options.seeds)]
            messages = statistics.median(run["messages_per_op"] for run in runs)
            kb = statistics.median(run["bytes_per_op"] / 1e3 for run in runs)
            ms = statistics.median(run["set"]["true_latency_ms"]["median"] for run in runs)
            slowest = max(run["set"]["true_latency_ms"]["max"] for run in runs)
            for column, value in zip(columns, (messages, kb, ms), strict=True):
                column[name][math.log(nodes)] = value
            if name == "default":
                floor = statistics.median(run["state_bytes"] * (nodes - 1) / run["invocations"] / 1e3 for run in runs)
                for column, value in zip(columns[1:], (floor, DELAY_MS), strict=True):
                    column["floor: one copy per node"][math.log(nodes)] = value
                if messages >= MESSAGE_LIMIT:
                    exceeded.append(f"on {nodes} nodes")
            print_row(nodes, name, f"{messages:.3g}", f"{kb:.3g}", f"{kb / floor:.0f}", f"{ms:,.0f}", f"{slowest:,.0f}")
    if options.plot:
        ticks = {math.log(nodes): str(nodes) for nodes in options.nodes}
        options.plot.write_text(plot(list(map(Panel, titles, columns)), ticks, "nodes", joined=True))
    return exceeded


def layouts(options: argparse.Namespace) -> list[str]:
    """Frames and delays by radio layout. core/tests/it/layouts.rs checks their limits."""
    program = probe.build(probe.CHECKOUT)
    frames: Series = defaultdict(dict)
    delays: Series = defaultdict(dict)
    for at, (layout, title) in enumerate(LAYOUT_TITLES.items()):
        for series, overhears in [("one receiver per frame", False), ("with overhearing", True)]:
            settings = f"{probe.LAYOUTS[layout]} overhear={str(overhears).lower()}"
            up, down = (probe.run(program, f"{settings} fault={fault}", options.seeds) for fault in ["none", "down"])
            counts = [sum(run.messages for run in runs) // sum(run.changes for run in runs) for runs in (up, down)]
            pooled = [ms for run in up for ms in run.delays_ms]
            seconds = [math.ceil(probe.percentile(pooled, percent) / 100) / 10 for percent in (50, 95, 100)]
            print_row(title, "yes" if overhears else "no", *counts, *seconds)
            frames[series][at], delays[series][at] = counts[0], seconds[1]
    if options.plot:
        panels = [Panel("frames per reading", frames), Panel("seconds until all have it, 95th percentile", delays)]
        options.plot.write_text(plot(panels, dict(enumerate(LAYOUT_TITLES.values())), "layout", joined=False))
    return []


def format_messages(point: Any) -> str:
    """Returns the mean messages per operation with three digits, as the lab shows them."""
    mean = point["messages_per_op"]["mean"]
    return f"{mean:.2f}" if mean < 9.995 else f"{mean:.1f}"


def tuning(options: argparse.Namespace) -> list[str]:
    """Messages and latency by strategy, fanout and interval: means of the runs, and maxima of the worst."""
    with tempfile.TemporaryDirectory() as folder:
        arguments = [*SWEEP.split(), "--seeds", str(options.seeds), "--results", folder]
        subprocess.run([LAB, *arguments], check=True, stdout=subprocess.DEVNULL)
        points = json.loads(next(Path(folder).glob("*/sweep.json")).read_text())["points"]

    calm_points = [point for point in points if point["condition"] == "calm"]
    partitioned_points = [point for point in points if point["condition"] == "partition"]
    for calm, partitioned in zip(calm_points, partitioned_points, strict=True):
        fanout = f"{calm['fanout']} / " if calm["strategy"] == "rumor" else ""
        setting = f"{calm['strategy']} {fanout}{calm['interval_ms']}"
        if setting not in RECOMMENDED:
            continue

        cells = [setting + RECOMMENDED[setting], format_messages(calm)]
        for kind in ("true", "stable"):
            cells += [f"{calm[f'{kind}_median_ms']['mean']:,.0f}", f"{calm[f'{kind}_max_ms']['max']:,.0f}"]
        cells += [format_messages(partitioned), f"{partitioned['catch_up_ms']['max']:,.0f}"]
        print_row(*cells, ", ".join(calm["limits_kept"]))
    return []


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    tables = parser.add_subparsers(required=True)
    for measure, seeds in [(rates, 4), (sizes, 3), (layouts, 10), (tuning, 3)]:
        table = tables.add_parser(measure.__name__, help=measure.__doc__)
        table.set_defaults(measure=measure)
        table.add_argument("--seeds", type=int, default=seeds)
        if measure is not tuning:
            table.add_argument("--plot", type=Path, metavar="FILE", help="also measure any alternatives, and draw all")
    tables.choices["rates"].add_argument("--rates", type=int, nargs="+", default=[1, 2, 3, 5, 10, 15, 20, 30])
    tables.choices["sizes"].add_argument("--nodes", type=int, nargs="+", default=[5, 25, 100, 250])
    options = parser.parse_args()
    exceeded = options.measure(options)
    for where in exceeded:
        print(f"the default needs at least {MESSAGE_LIMIT} messages per operation {where}")
    return int(bool(exceeded))


if __name__ == "__main__":
    sys.exit(main())
