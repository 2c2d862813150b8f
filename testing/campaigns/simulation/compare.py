#!/usr/bin/env python3
"""Compares the gossip of this checkout with the last release, in virtual time.

Each figure is the median of ten samples, and lower is better. A sample is one run or, for a tail, a batch of runs. The
spread is the range of the old side's samples. A figure is worse if it exceeds the old one by more than both the spread
and 10 %. The status is then 1, unless trades.toml accepts that figure.

  messages, bytes   per change during the load, without those of a member that is down or absent
  median-ms, p95-ms the delay until all other members have a change
  idle              the messages in the idle period after the load, while the fault lasts
  catch-up-ms       from the heal until all members have all changes; a run gives up at 600,000
  catch-up-p95-ms   the 95th percentile of that, in a batch
  wait-median-ms,   how long sensors wait in may_power_down, in a batch. After an outage of their gateway, the time
  wait-p90-ms       counts from its return; a wait gives up at 1,800,000

Builds are cached in target/compare.
"""

import argparse
import re
import statistics
import subprocess
import sys
import tomllib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import probe
from probe import CHECKOUT, ROOT, Run

TOLERANCE = 0.1
RELEASED = ROOT / "testing/checks/released"
TRADES = Path(__file__).with_name("trades.toml")
# The runs per sample of a tail.
CATCH_UP_BATCH = 50
WAIT_BATCH = 20
STRATEGIES = [("", ""), ("relay-", "relay_ms=350")]


def load(rate: int, seconds: int) -> str:
    return f"interval_ms={1000 // rate} changes={rate * seconds} idle_ms=60000"


def scenarios() -> dict[str, str]:
    """Maps names to the settings of probe/src/scenario.rs. By default, 25 nodes are 100 ms apart and broadcast."""
    found: dict[str, str] = {}
    for prefix, strategy in STRATEGIES:
        rows = {f"rate-{rate}": load(rate, seconds) for rate, seconds in [(1, 100), (5, 40), (50, 10)]}
        rows |= {f"nodes-{nodes}": f"{load(50, 10)} nodes={nodes}" for nodes in [5, 100]}
        rows["counter"] = f"{load(2, 30)} load=counter"
        rows["partitions"] = f"{load(1, 100)} fault=partitions"
        rows["loss"] = f"{load(5, 40)} loss=0.2"
        rows["down"] = f"{load(1, 100)} fault=down"
        rows["ten-down"] = f"{load(1, 100)} fault=down missing=10"
        rows["long-absence"] = f"{load(5, 40)} fault=absent idle_ms=3600000"
        rows["long-split"] = f"{load(2, 600)} nodes=5 fault=split idle_ms=0"
        found |= {prefix + name: f"{settings} {strategy}" for name, settings in rows.items()}
    for layout, settings in probe.LAYOUTS.items():
        found[layout] = sensors = f"{settings} idle_ms=1800000"
        found[f"{layout}-overhearing"] = f"{sensors} overhear"
        found[f"{layout}-down"] = f"{sensors} fault=down"
    found["line-long-absence"] = f"{found['line']} fault=absent"
    found["mesh-counter"] = f"{found['mesh']} load=counter"
    for name in ["mesh", "line", "mesh-down", "line-long-absence"]:
        found[f"fixed-{name}"] = f"{found[name]} fixed"
    # One of three members misses 2,000 keys, and returns while the others keep writing.
    found["busy-return"] = "radio nodes=3 loss=0.1 load=new-key changes=2000 interval_ms=20 fault=absent busy"
    found["fixed-busy-return"] = f"{found['busy-return']} fixed"
    return found


def tails() -> dict[str, str]:
    """Like scenarios(), for those that are judged by their slowest runs."""
    found: dict[str, str] = {}
    for prefix, strategy in STRATEGIES:
        for nodes in range(2, 6):
            split = f"nodes={nodes} fault=split changes=12 {strategy}"
            found[f"{prefix}rare-writes-{nodes}"] = f"{split} interval_ms=10000"
            found[f"{prefix}idle-partition-{nodes}"] = f"{split} interval_ms=400 idle_ms=35000"
    # Three hops from the gateway, in a cluster of eight.
    relays = "radio loss=0.2 layout=relays nodes=8 interval_ms=60000"
    for sensors in [1, 5]:
        found[f"waits-{sensors}"] = f"{relays} sensors={sensors} changes=5"
        found[f"waits-{sensors}-outage"] = f"{relays} sensors={sensors} changes=1 fault=down idle_ms=7200000"
    return found


def figures(run: Run, settings: str) -> dict[str, float]:
    found = {"messages": run.messages / run.changes, "bytes": run.bytes / run.changes}
    # Across a partition, the delay only measures the partition's length.
    if not re.search("fault=(split|partitions)", settings):
        found |= {"median-ms": probe.percentile(run.delays_ms, 50), "p95-ms": probe.percentile(run.delays_ms, 95)}
    if re.findall(r"idle_ms=(\d+)", settings)[-1:] not in ([], ["0"]):
        found["idle"] = run.idle
    if "fault=" in settings:
        found["catch-up-ms"] = run.catch_up_ms
    return found


def tail_figures(runs: list[Run], settings: str) -> dict[str, float]:
    if "sensors=" not in settings:
        return {"catch-up-p95-ms": probe.percentile([run.catch_up_ms for run in runs], 95)}
    # The sensors of a run are often slow together, so a higher percentile would depend on a single run.
    waits = [ms for run in runs for ms in run.delays_ms]
    return {"wait-median-ms": probe.percentile(waits, 50), "wait-p90-ms": probe.percentile(waits, 90)}


def measure(program: Path, settings: str, samples: int) -> dict[str, list[float]]:
    """Returns each figure's values by sample."""
    if settings in tails().values():
        batch = WAIT_BATCH if "sensors=" in settings else CATCH_UP_BATCH
        runs = probe.run(program, settings, samples * batch)
        measured = [tail_figures(runs[first : first + batch], settings) for first in range(0, len(runs), batch)]
    else:
        measured = [figures(run, settings) for run in probe.run(program, settings, samples)]
    return {name: [sample[name] for sample in measured] for name in measured[0]}


def verdict(old: list[float], new: list[float]) -> str:
    change = statistics.median(new) - statistics.median(old)
    if abs(change) <= max(max(old) - min(old), TOLERANCE * statistics.median(old)):
        return "same"
    return "WORSE" if change > 0 else "better"


def accepted_limits(old: str) -> dict[str, float]:
    """Returns how high each figure that was traded against the release `old` may be."""
    trades = [trade for trade in tomllib.loads(TRADES.read_text())["trade"] if trade["against"] == old]
    return {name: (1 + TOLERANCE) * pair["new"] for trade in trades for name, pair in trade["figures"].items()}


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def main() -> int:
    releases = {file.parent.name: file.read_text().strip() for file in RELEASED.glob("*/commit")}
    last = max(releases, key=lambda version: [int(part) for part in version.split(".")])
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pattern", nargs="?", default="", help="only the scenarios that match this regular expression")
    parser.add_argument("--old", default=last, help=f"a released version, a git revision or {CHECKOUT} [{last}]")
    parser.add_argument("--new", default=CHECKOUT, help=f"likewise [{CHECKOUT}]")
    parser.add_argument("--seeds", type=int, default=10, help="the number of samples; fewer cause false alarms [10]")
    parser.add_argument("--build", action="store_true", help="only build both sides")
    options = parser.parse_args()
    known = scenarios() | tails()
    selected = {name: settings for name, settings in known.items() if re.search(options.pattern, name)}
    if not selected:
        parser.error(f"no scenario matches {options.pattern}. Scenarios: {', '.join(known)}")
    if options.seeds < 2:
        parser.error("a spread needs at least 2 seeds")

    def resolve(side: str) -> str:
        if side == CHECKOUT:
            return side
        command = ["git", "rev-parse", "--quiet", "--verify", f"{releases.get(side, side)}^{{commit}}"]
        commit = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True).stdout.strip()
        return commit or parser.error(f"{side} is not in the history. In a shallow clone, run git fetch --unshallow")

    programs = [probe.build(commit) for commit in [resolve(options.old), resolve(options.new)]]
    if options.build:
        return 0
    accepted = accepted_limits(options.old)
    counts: Counter[str] = Counter()
    print(f"{'figure':42}{options.old:>12}{options.new:>12}{'spread':>10}")
    with ThreadPoolExecutor(2) as pool:
        for scenario, settings in selected.items():
            old, new = pool.map(measure, programs, [settings] * 2, [options.seeds] * 2)
            for figure in old:
                name, sides = f"{scenario}/{figure}", [old[figure], new[figure]]
                result = verdict(*sides)
                if result == "WORSE" and statistics.median(sides[1]) <= accepted.get(name, -1):
                    result = "accepted"
                counts[result] += 1
                cells = "".join(f"{number(statistics.median(side)):>12}" for side in sides)
                spread = number(max(sides[0]) - min(sides[0]))
                print(f"{name:42}{cells}{spread:>10}  {'' if result == 'same' else result}".rstrip(), flush=True)
    print(", ".join(f"{count} {result}" for result, count in counts.most_common()))
    return int(counts["WORSE"] > 0)


if __name__ == "__main__":
    sys.exit(main())
