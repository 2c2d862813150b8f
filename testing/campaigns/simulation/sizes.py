#!/usr/bin/env python3
"""Measures messages, bytes and latency by cluster size: 100 operations per second for 20 s, 100 ms apart.

Prints the rows of the table in docs/results.md, and exits with 1 if a run is invalid or the default exceeds a limit.
LAB is the program (target/release/rumormill-lab).
"""

import argparse
import math
import statistics
import sys
from collections import defaultdict
from pathlib import Path

from figures import ROOT, Panel, judge, plot, print_row

# By nodes: the default's messages and kB per operation, and its median latency in ms.
LIMITS = {25: (3.72, 4.5, 885), 100: (13.4, 30, 1_330), 250: (30, 110, 1_680)}
TITLES = ["messages per operation", "kB per operation", "median ms until the last node"]
DELAY_MS = 100
TREE_NODES = 25
# The command and the last arguments for each kind of node.
NODES = {
    "default": ["sim"],
    "low-latency": ["sim", "--", "--profile", "low-latency"],
    "Python tree": ["test", "--bin", str(ROOT / "lab/examples/challenges/broadcast_tree.py")],
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[5, 25, 100, 250])
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--plot", type=Path, metavar="FILE", help="also measure the alternatives, and draw all")
    options = parser.parse_args()
    columns: list[dict[str, dict[float, float]]] = [defaultdict(dict) for _ in TITLES]
    exceeded = []
    for nodes in options.nodes:
        for name, (command, *more) in NODES.items():
            if (name != "default" and not options.plot) or (command == "test" and nodes != TREE_NODES):
                continue
            load = f"{command} --node-count {nodes} --rate 100 --latency {DELAY_MS} --time-limit 20"
            runs = [judge(f"{load} --seed {seed}", *more) for seed in range(options.seeds)]
            messages = statistics.median(run["messages_per_op"] for run in runs)
            kb = statistics.median(run["bytes_per_op"] / 1e3 for run in runs)
            ms = statistics.median(run["set"]["true_latency_ms"]["median"] for run in runs)
            slowest = max(run["set"]["true_latency_ms"]["max"] for run in runs)
            if name == "default":
                floor = statistics.median(run["state_bytes"] * (nodes - 1) / run["invocations"] / 1e3 for run in runs)
            print_row(nodes, name, f"{messages:.3g}", f"{kb:.3g}", f"{kb / floor:.0f}", f"{ms:,.0f}", f"{slowest:,.0f}")
            for column, value in zip(columns, (messages, kb, ms), strict=True):
                column[name][math.log(nodes)] = value
            if name == "default":
                for column, value in zip(columns[1:], (floor, DELAY_MS), strict=True):
                    column["floor: one copy per node"][math.log(nodes)] = value
                limits = zip(TITLES, (messages, kb, ms), LIMITS.get(nodes, ()), strict=False)
                exceeded += [f"{nodes} nodes exceed {limit} {title}" for title, value, limit in limits if value > limit]
    if options.plot:
        ticks = {math.log(nodes): str(nodes) for nodes in options.nodes}
        options.plot.write_text(plot(list(map(Panel, TITLES, columns)), ticks, "nodes", joined=True))
    for line in exceeded:
        print(line)
    return int(bool(exceeded))


if __name__ == "__main__":
    sys.exit(main())
