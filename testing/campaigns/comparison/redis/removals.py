#!/usr/bin/env python3
"""Removes most of a large sorted set, and reports the cost and the longest wait of another client, beside Redis.

    cargo build --release -p rumormill-net
    testing/campaigns/comparison/redis/removals.py [--members N...] [--primary] [--disk] [COMMAND...]

The other client sends one GET after the other, until the server has finished its background work too. The CPU time
includes that work and those reads. Needs Linux and redis-server. Exits with 1 if a client of rumormill is disconnected
or refused, or waits 100 ms for a removal that runs in steps or deletes the whole key.
"""

import argparse
import contextlib
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "harness"))

from launcher import REDIS, RUMORMILL, Product, Server, run_server, wait_for_replicas
from resp import Client

ROOT = Path(__file__).resolve().parents[4]
KEY = "sessions:by-deadline"
COMMANDS = ("ZREMRANGEBYSCORE", "ZREMRANGEBYRANK", "ZREMRANGEBYLEX", "ZREM", "DEL")
WAIT_MAX_MS = 100
# A removal of up to this many members is atomic, and so blocks the node.
ATOMIC_MEMBERS_MAX = 65_536
FILL_BATCH_SIZE = 1_000
READ_INTERVAL_S = 0.002
# A server is idle once it uses less than this share of a core for that long.
IDLE_SHARE = 0.2
IDLE_S = 0.5


@dataclass(frozen=True)
class Result:
    reply_s: float
    cpu_s: float
    longest_wait_ms: float


def member(number: int) -> str:
    return f"session:{number:032}"


def fill(server: Server, members: int, command: str) -> None:
    with Client(server.port) as client:
        for first in range(0, members, FILL_BATCH_SIZE):
            words: list[str] = []
            for number in range(first, min(members, first + FILL_BATCH_SIZE)):
                words += ["0" if command == "ZREMRANGEBYLEX" else str(number), member(number)]
            client.call("ZADD", KEY, *words)


def arguments(command: str, removed: int) -> list[str]:
    """Returns the arguments after the key with which a command removes the first members."""
    if command == "ZREM":
        return [member(number) for number in range(removed)]
    if command == "ZREMRANGEBYLEX":
        return ["-", f"({member(removed)}"]
    if command == "RENAME":
        return [f"{KEY}:renamed"]
    return [] if command == "DEL" else ["0", str(removed - 1)]


def wait_until_idle(server: Server) -> None:
    while True:
        before = server.cpu_seconds()
        time.sleep(IDLE_S)
        if server.cpu_seconds() - before < IDLE_SHARE * IDLE_S:
            return


def longest_wait_ms(server: Server, stop: threading.Event) -> float:
    longest = 0.0
    with Client(server.port) as client:
        while not stop.wait(READ_INTERVAL_S):
            sent = time.monotonic()
            client.call("GET", "marker")
            longest = max(longest, time.monotonic() - sent)
    return 1000 * longest


def measure(server: Server, command: str, members: int, removed: int) -> Result:
    fill(server, members, command)
    wait_until_idle(server)
    words = [command, KEY, *arguments(command, removed)]

    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        reader = pool.submit(longest_wait_ms, server, stop)
        try:
            cpu_before = server.cpu_seconds()
            started = time.monotonic()
            server.call(*words)
            reply_s = time.monotonic() - started
            wait_until_idle(server)
        finally:
            stop.set()
        result = Result(reply_s, server.cpu_seconds() - cpu_before, reader.result())

    left = server.call("ZCARD", KEY)
    if left != members - removed:
        sys.exit(f"{command} has left {left} of {members} members")
    return result


@contextlib.contextmanager
def run_cluster(product: Product, nodes: int, is_durable: bool) -> Iterator[Server]:
    """Yields the server that executes commands."""
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(run_server(product, is_durable, name="n1"))]
        for number in range(2, nodes + 1):
            servers.append(stack.enter_context(run_server(product, is_durable, servers[0], f"n{number}")))
        wait_for_replicas(servers)
        yield servers[0]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commands", nargs="*", metavar="COMMAND", default=COMMANDS, help="also RENAME")
    parser.add_argument("--bin", type=Path, default=ROOT / "target/release/rumormill-net")
    parser.add_argument("--members", type=int, nargs="+", default=[40_000, 100_000, 400_000, 1_000_000])
    parser.add_argument("--primary", action="store_true", help="three nodes with --redis-primary majority")
    parser.add_argument("--disk", action="store_true", help="sync each write to disk")
    args = parser.parse_args()

    options = ("--redis-primary", "majority") if args.primary else ()
    products = [Product(RUMORMILL, str(args.bin.resolve()), options), Product(REDIS, "redis-server")]
    meets_target = True
    print("| command | removed | server | reply, s | CPU per member, µs | longest wait, ms |")
    print("|---|---|---|---|---|---|")
    for command in args.commands:
        for members in args.members:
            removed = members if command in ("DEL", "RENAME") else members * 7 // 8
            for product in products:
                with run_cluster(product, 3 if args.primary else 1, args.disk) as server:
                    result = measure(server, command, members, removed)

                figures = f"{result.reply_s:.2f} | {1e6 * result.cpu_s / removed:.1f} | {result.longest_wait_ms:.0f}"
                print(f"| `{command}` | {removed:,} | {product.name} | {figures} |", flush=True)
                runs_in_steps = command != "RENAME" and removed > ATOMIC_MEMBERS_MAX
                if product.name == RUMORMILL and (command == "DEL" or runs_in_steps):
                    meets_target &= result.longest_wait_ms < WAIT_MAX_MS
    return int(not meets_target)


if __name__ == "__main__":
    sys.exit(main())
