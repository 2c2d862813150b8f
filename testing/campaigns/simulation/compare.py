#!/usr/bin/env python3
"""Compares the gossip of this checkout with the last release, in virtual time.

Each figure is the median of the seeds, and lower is better. The spread is the range of the old side's seeds. A figure
is worse if it exceeds the old one by more than both the spread and 10 %. The status is then 1, unless the new side is
this checkout and the unreleased section of CHANGELOG.md names the figure in backticks, as in `rate-1/messages`.

  messages, bytes   per change during the load, without those of a member that is down or absent
  median-ms, p95-ms the delay until all other members have a change
  idle              the messages in the idle period after the load, while the fault lasts
  catch-up-ms       from the heal until all members have all changes; a run gives up at 600,000

Builds are cached in target/compare.
"""

import argparse
import re
import statistics
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import probe
from probe import CHECKOUT, ROOT, Run

TOLERANCE = 0.1
RELEASED = ROOT / "testing/checks/released"


def load(rate: int, seconds: int) -> str:
    return f"interval_ms={1000 // rate} changes={rate * seconds} idle_ms=60000"


def scenarios() -> dict[str, str]:
    """Maps names to the settings of probe/src/scenario.rs. By default, 25 nodes are 100 ms apart and broadcast."""
    found: dict[str, str] = {}
    for prefix, strategy in [("", ""), ("relay-", "relay_ms=350")]:
        rows = {f"rate-{rate}": load(rate, seconds) for rate, seconds in [(1, 100), (5, 40), (50, 10)]}
        rows |= {f"nodes-{nodes}": f"{load(50, 10)} nodes={nodes}" for nodes in [5, 100]}
        rows["counter"] = f"{load(2, 30)} load=counter"
        rows["partitions"] = f"{load(1, 100)} fault=partitions"
        rows["loss"] = f"{load(5, 40)} loss=0.2"
        rows["down"] = f"{load(1, 100)} fault=down"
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


def measure(program: Path, settings: str, seeds: int) -> dict[str, list[float]]:
    """Returns each figure's values by seed, or nothing if the core does not support the scenario."""
    found: dict[str, list[float]] = {}
    for run in probe.run(program, settings, seeds):
        for name, value in figures(run, settings).items():
            found.setdefault(name, []).append(value)
    return found


def verdict(old: list[float], new: list[float]) -> str:
    if not old or not new:
        return "WORSE" if old else "not compared"
    change = statistics.median(new) - statistics.median(old)
    if abs(change) <= max(max(old) - min(old), TOLERANCE * statistics.median(old)):
        return "same"
    return "WORSE" if change > 0 else "better"


def accepted_names() -> set[str]:
    sections = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1:]
    unreleased = [section for section in sections if "unreleased" in section.partition("\n")[0].lower()]
    return set(re.findall(r"`([\w-]+/[\w-]+)`", "".join(unreleased)))


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def main() -> int:
    releases = {file.parent.name: file.read_text().strip() for file in RELEASED.glob("*/commit")}
    last = max(releases, key=lambda version: [int(part) for part in version.split(".")])
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pattern", nargs="?", default="", help="only the scenarios that match this regular expression")
    parser.add_argument("--old", default=last, help=f"a released version, a git revision or {CHECKOUT} [{last}]")
    parser.add_argument("--new", default=CHECKOUT, help=f"likewise [{CHECKOUT}]")
    parser.add_argument("--seeds", type=int, default=10, help="fewer seeds cause false alarms [10]")
    parser.add_argument("--build", action="store_true", help="only build both sides")
    options = parser.parse_args()
    selected = {name: settings for name, settings in scenarios().items() if re.search(options.pattern, name)}
    if not selected:
        parser.error(f"no scenario matches {options.pattern}. Scenarios: {', '.join(scenarios())}")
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
    accepted = accepted_names() if options.new == CHECKOUT else set()
    counts: Counter[str] = Counter()
    print(f"{'figure':36}{options.old:>12}{options.new:>12}{'spread':>10}")
    with ThreadPoolExecutor(2) as pool:
        for scenario, settings in selected.items():
            old, new = pool.map(measure, programs, [settings] * 2, [options.seeds] * 2)
            for figure in old | new or ["all"]:
                name, sides = f"{scenario}/{figure}", [old.get(figure, []), new.get(figure, [])]
                result = verdict(*sides)
                if result == "WORSE" and name in accepted:
                    result = "accepted"
                counts[result] += 1
                cells = "".join(f"{number(statistics.median(side)) if side else 'n/a':>12}" for side in sides)
                spread = number(max(sides[0]) - min(sides[0])) if sides[0] else ""
                print(f"{name:36}{cells}{spread:>10}  {'' if result == 'same' else result}".rstrip(), flush=True)
    print(", ".join(f"{count} {result}" for result, count in counts.most_common()))
    return int(counts["WORSE"] > 0)


if __name__ == "__main__":
    sys.exit(main())
