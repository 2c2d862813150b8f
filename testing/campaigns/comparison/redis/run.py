#!/usr/bin/env python3
"""Measures rumormill beside Redis and Valkey. Takes about seven minutes and needs a quiet machine.

    apt-get install redis-server redis-tools
    micromamba create -p DIR -c conda-forge valkey-server
    cargo build --release -p rumormill-net
    testing/campaigns/comparison/redis/run.py --valkey DIR/bin/valkey-server [ROW...]

Prints every sample, then a Markdown table of the medians. The row `connections` writes a plot, and `sites` needs root.
Data directories are created in TMPDIR, which must be on a disk for the row `durable`. Exits with 1 if a measurement
fails; a missed target is only reported.
"""

import argparse
import functools
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "harness"))

import dataset
import load
import plot
import sites
import table
import throughput
from launcher import REDIS, RUMORMILL, VALKEY, Failure, Product
from resp import ErrorReply
from samples import Samples, alternate

ROOT = Path(__file__).resolve().parents[4]
ROWS = [*throughput.WORKLOADS, "connections", *dataset.ROWS, "sites"]
LONG_ROUNDS_MAX = 3


def program(name: str) -> str:
    if not (path := shutil.which(name)):
        sys.exit(f"cannot find the program {name}; see --help")
    return os.path.abspath(path)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)} (default: all)")
    parser.add_argument("--bin", default=str(ROOT / "target/release/rumormill-net"))
    parser.add_argument("--redis", default="redis-server")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--node-option", action="append", default=[], help="for example --node-option=--threads=2")
    rounds_help = f"default: 5; at most {LONG_ROUNDS_MAX} for the plot and the million keys, and 1 for sites"
    parser.add_argument("--rounds", type=int, default=5, help=rounds_help)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers of keys and requests")
    parser.add_argument("--plot", type=Path, default=ROOT / "target/redis-connections.svg")
    args = parser.parse_args()
    if unknown := set(args.rows) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}. Allowed: {', '.join(ROWS)}")
    if args.rounds < 1 or not args.scale > 0:
        parser.error("--rounds and --scale must be positive")
    args.rows = set(args.rows or ROWS)
    return args


def measurements(args: argparse.Namespace, products: list[Product], samples: Samples) -> Iterator[Callable[[], None]]:
    long_rounds = min(args.rounds, LONG_ROUNDS_MAX)
    for row, workload in throughput.WORKLOADS.items():
        if row in args.rows:
            yield functools.partial(throughput.measure, row, workload, products, args.rounds, args.scale, samples)
    if "connections" in args.rows:
        for count in throughput.CONNECTION_COUNTS:
            row, workload = throughput.connections_row(count), throughput.Workload(connections=count)
            yield functools.partial(throughput.measure, row, workload, products, long_rounds, args.scale, samples)
    if args.rows.intersection(dataset.ROWS):
        keys = max(1, round(dataset.KEYS * args.scale))
        data = load.string_writes(keys)
        for product in alternate(products, long_rounds):
            yield functools.partial(dataset.measure, product, args.rows, keys, data, samples)
    if "sites" in args.rows:
        yield functools.partial(sites.measure, products[0], samples)


def foreign_cpu_seconds() -> tuple[float, float]:
    """Returns running totals of the CPU time outside this campaign, and of the time that the hypervisor withheld."""
    ticks = [int(field) / os.sysconf("SC_CLK_TCK") for field in Path("/proc/stat").read_text().split()[1:9]]
    user, nice, system, _idle, _iowait, irq, softirq, steal = ticks
    return user + nice + system + irq + softirq - sum(os.times()[:4]), steal


def main() -> int:
    args = parse_arguments()
    products = [Product(RUMORMILL, program(args.bin), tuple(args.node_option))]
    products += [Product(REDIS, program(args.redis)), Product(VALKEY, program(args.valkey))]
    for path in [*(product.program for product in products), program("redis-benchmark"), program("redis-cli")]:
        subprocess.run([path, "--version"], check=True)
    print(f"{os.cpu_count()} cores, scale {args.scale:g}, node options {args.node_option}", flush=True)
    samples, has_failed = Samples(), False
    start, (others_before, steal_before) = time.monotonic(), foreign_cpu_seconds()
    for measure in measurements(args, products, samples):
        try:
            measure()
        except (Failure, ErrorReply, OSError, EOFError, subprocess.TimeoutExpired) as error:
            print(f"FAILED: {error!r}", flush=True)
            has_failed = True
    seconds, (others, steal) = time.monotonic() - start, foreign_cpu_seconds()
    print(f"\n{seconds:.0f} s; other CPU time: {others - others_before:.0f} s; stolen: {steal - steal_before:.0f} s")
    print("Throughput cells show requests per second; the 99th percentile; server CPU time per request.\n")
    print(table.render(samples))
    if "connections" in args.rows:
        args.plot.parent.mkdir(parents=True, exist_ok=True)
        args.plot.write_text(plot.render(samples))
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
