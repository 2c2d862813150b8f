#!/usr/bin/env python3
"""Measures frames and delays by radio layout, with all seeds of the test in core/tests/it/layouts.rs.

Prints the rows of the table in docs/results.md, and fails if the test does.
"""

import argparse
import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

from figures import ROOT, Panel, plot, print_row

TEST = "cargo test --quiet --test core -- --ignored --nocapture cheap_and_quick_in_each_layout"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--plot", type=Path, metavar="FILE")
    options = parser.parse_args()
    environment = {**os.environ, "RUMORMILL_FULL": "1"}
    done = subprocess.run(TEST.split(), cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
    frames: dict[str, dict[float, float]] = defaultdict(dict)
    delays: dict[str, dict[float, float]] = defaultdict(dict)
    ticks: dict[float, str] = {}
    for index, line in enumerate(re.findall(r"layout;(.*)", done.stdout)):
        name, overhears, count, count_with_dead, *ms = line.split(";")
        seconds = [int(each) / 1e3 for each in ms]
        print_row(name, "yes" if overhears == "true" else "no", count, count_with_dead, *seconds)
        series, at = "with overhearing" if overhears == "true" else "one receiver per frame", index // 2
        ticks[at], frames[series][at], delays[series][at] = name, int(count), seconds[1]
    if options.plot and done.returncode == 0:
        panels = [Panel("frames per reading", frames), Panel("seconds until all have it, 95th percentile", delays)]
        options.plot.write_text(plot(panels, ticks, "layout", joined=False))
    return done.returncode


if __name__ == "__main__":
    sys.exit(main())
