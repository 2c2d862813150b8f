#!/usr/bin/env python3
"""Checks that the cost per key, counter and hash field does not grow with their number. Takes about ten minutes.

    apt-get install redis-tools
    cargo build --release -p rumormill-net
    testing/campaigns/comparison/redis/growth.py [KIND...]

For each size, a node with a data directory is loaded, measured, killed and restarted, and a second node then joins it.
Needs 8 GB of memory and 5 GB in TMPDIR. Exits with 1 if a cost per item grows by more than a factor of three.
"""

import argparse
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "harness"))

import load
from launcher import RUMORMILL, Product, Server, run_server
from resp import encode

ROOT = Path(__file__).resolve().parents[4]
GROWTH_MAX = 3
CHUNK_SIZE = 500_000
REQUESTS = 200_000
NAME = load.KEY_PREFIX + load.PLACEHOLDER
VALUE = next(load.values())


@dataclass(frozen=True)
class Kind:
    write: tuple[str, ...]
    read: tuple[str, ...]
    count: tuple[str, ...] = ("DBSIZE",)


KINDS = {
    "keys": Kind(("SET", NAME, VALUE), ("GET", NAME)),
    "counters": Kind(("INCR", NAME), ("GET", NAME)),
    "fields": Kind(("HSET", "hash", NAME, VALUE), ("HGET", "hash", NAME), ("HLEN", "hash")),
}


def fill(server: Server, kind: Kind, size: int) -> None:
    # The placeholder and the number that replaces it have the same length.
    template = encode(*kind.write).replace(load.PLACEHOLDER.encode(), b"%012d")
    for first in range(0, size, CHUNK_SIZE):
        load.preload(server, b"".join(template % number for number in range(first, min(size, first + CHUNK_SIZE))))


def cpu_us(server: Server, words: tuple[str, ...], size: int) -> float:
    """Returns the server's CPU time per request for random items."""
    before = server.cpu_seconds()
    load.run_tool("redis-benchmark", server, ["-q", "-r", str(size), "-n", str(REQUESTS), "-P", "16", *words])
    return 1e6 * (server.cpu_seconds() - before) / REQUESTS


def measure(program: str, kind: Kind, size: int) -> dict[str, float]:
    """Returns the costs per item."""
    options = ("--max-memory", "12GiB")
    with tempfile.TemporaryDirectory(prefix="rumormill-growth-") as directory:
        durable = Product(RUMORMILL, program, (*options, "--data-dir", directory))
        with run_server(durable, name="first") as server:
            empty_bytes = server.resident_bytes()
            fill(server, kind, size)
            costs = {"bytes": (server.resident_bytes() - empty_bytes) / size}
            costs |= {"write µs": cpu_us(server, kind.write, size), "read µs": cpu_us(server, kind.read, size)}
        start = time.monotonic()
        with run_server(durable, name="first") as server:
            server.wait_for(kind.count, lambda count: count == size)
            restarted = time.monotonic()
            with run_server(Product(RUMORMILL, program, options), primary=server) as newcomer:
                newcomer.wait_for(kind.count, lambda count: count == size)
                joined = time.monotonic()
    return costs | {"restart µs": 1e6 * (restarted - start) / size, "join µs": 1e6 * (joined - restarted) / size}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kinds", nargs="*", metavar="KIND", help=f"{', '.join(KINDS)} (default: all)")
    parser.add_argument("--bin", type=Path, default=ROOT / "target/release/rumormill-net")
    parser.add_argument("--sizes", type=int, nargs=2, default=[100_000, 10_000_000], metavar=("SMALL", "LARGE"))
    args = parser.parse_args()
    if unknown := set(args.kinds) - set(KINDS):
        parser.error(f"unknown kinds: {', '.join(sorted(unknown))}. Allowed: {', '.join(KINDS)}")
    has_failed = False
    for name in args.kinds or KINDS:
        small, large = (measure(str(args.bin.resolve()), KINDS[name], size) for size in args.sizes)
        exceeded = [cost for cost in small if large[cost] > GROWTH_MAX * small[cost]]
        figures = "; ".join(f"{cost} {small[cost]:.1f} -> {large[cost]:.1f}" for cost in small)
        print(f"{name}: {figures}" + "".join(f"; FAILED: {cost}" for cost in exceeded), flush=True)
        has_failed |= bool(exceeded)
    return int(has_failed)


if __name__ == "__main__":
    raise SystemExit(main())
