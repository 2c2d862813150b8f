#!/usr/bin/env python3
"""Measures a node beside Valkey on binary values, renewals, counters and hashes. Takes about three minutes.

    cargo build --release -p rumormill-net
    testing/campaigns/comparison/redis/shapes.py --valkey PATH [speed] [capacity] [stalls]

speed: CPU time per command in pipelines of 64. capacity: the keys that fit into 64 MiB, and their resident bytes.
stalls: the longest delay of a second client during a command on a large hash. A ratio above 1 favors the node.
Exits with 1 if a full node has less than 0.7 or more than 1.25 times its budget resident.
"""

import argparse
import contextlib
import dataclasses
import functools
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "harness"))

import probe
from launcher import RUMORMILL, VALKEY, Product, Server, run_server
from resp import Client, ErrorReply, encode

ROOT = Path(__file__).resolve().parents[4]
KEYS, COMMANDS, ROUNDS, DEPTH = 30_000, 40_000, 5, 64
BUDGET_MIB = 64
LARGE_FIELDS = 500_000
TEXT, BINARY = "x" * 200, random.Random(1).randbytes(1000)
FIELDS = tuple(word for number in range(10) for word in (f"field{number}", "v" * 20))

# A command without its key, which becomes the second word.
Command = tuple[str | bytes, ...]
SET_TEXT, SET_BINARY, EXPIRE = ("SET", TEXT, "EX", "3600"), ("SET", BINARY, "EX", "3600"), ("EXPIRE", "3600")
SHAPES: dict[str, list[Command]] = {
    "200 B of text": [SET_TEXT],
    "1 kB binary": [SET_BINARY],
    "counter": [("INCR",), EXPIRE, ("INCR",)],
    "hash of 10 fields": [("HSET", *FIELDS), EXPIRE],
}
MEASURED: dict[str, list[Command]] = {
    "200 B of text": [SET_TEXT, ("GET",), ("GETEX", "EX", "3600")],
    "1 kB binary": [SET_BINARY, ("GET",)],
    "counter": [("INCR",)],
    "hash of 10 fields": [("HSET", "field3", "w" * 20), ("HGETALL",)],
}


def for_keys(numbers: Iterable[int], commands: list[Command]) -> list[bytes]:
    keys = (f"session:{number * 0x9E3779B97F4A7C15:032x}" for number in numbers)
    return [encode(name, key, *rest) for key in keys for name, *rest in commands]


def send(server: Server, requests: list[bytes]) -> None:
    with Client(server.port) as client:
        for first in range(0, len(requests), DEPTH):
            batch = requests[first : first + DEPTH]
            client.socket.sendall(b"".join(batch))
            for _ in batch:
                client.read().value()


def with_budget(product: Product, mib: int) -> Product:
    options = ("--max-memory", f"{mib}MiB") if product.name == RUMORMILL else ("--maxmemory", f"{mib}mb")
    return dataclasses.replace(product, options=options)


def cpu_us(server: Server, requests: list[bytes]) -> float:
    def nanoseconds() -> int:
        threads = Path(f"/proc/{server.process.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads)

    before = nanoseconds()
    send(server, requests)
    return (nanoseconds() - before) / len(requests) / 1000


def speed(products: list[Product]) -> bool:
    for shape, commands in MEASURED.items():
        with run_server(products[0]) as node, run_server(products[1]) as valkey:
            for server in (node, valkey):
                send(server, for_keys(range(KEYS), SHAPES[shape]))
            for command in commands:
                requests = for_keys(random.Random(1).choices(range(KEYS), k=COMMANDS), [command])
                rounds = [(cpu_us(node, requests), cpu_us(valkey, requests)) for _ in range(ROUNDS)]
                ours, theirs = map(statistics.median, zip(*rounds, strict=True))
                print(f"{command[0]!s}, {shape}: {ours:.2f} and {theirs:.2f} µs, ratio {theirs / ours:.2f}", flush=True)
    return True


def fill(product: Product, commands: list[Command]) -> tuple[int, float, float]:
    """Returns the keys that fit, the resident bytes of each, and the resident share of the budget."""
    with run_server(with_budget(product, BUDGET_MIB)) as server:
        empty_bytes, count = server.resident_bytes(), 0
        with contextlib.suppress(ErrorReply):
            while True:
                send(server, for_keys(range(count, count + 200), commands))
                count += 200
        full_bytes = server.resident_bytes()
    return count, (full_bytes - empty_bytes) / count, full_bytes / (BUDGET_MIB << 20)


def capacity(products: list[Product]) -> bool:
    shares = []
    for shape, commands in SHAPES.items():
        (keys, size, share), (their_keys, their_size, _) = (fill(product, commands) for product in products)
        print(f"{shape}: {keys} and {their_keys} keys, ratio {keys / their_keys:.2f}", end="; ")
        print(f"{size:.0f} and {their_size:.0f} bytes each; {share:.2f} times the budget", flush=True)
        shares.append(share)
    return min(shares) >= 0.7 and max(shares) <= 1.25


def call_and_wait(server: Server, words: tuple[str, ...]) -> None:
    server.call(*words)
    time.sleep(2)


def stalls(products: list[Product]) -> bool:
    chunks = (range(first, first + 100) for first in range(0, LARGE_FIELDS, 100))
    writes = [encode("HSET", "large", *(word for field in chunk for word in (str(field), "v"))) for chunk in chunks]
    for words in (("HSCAN", "large", "0", "COUNT", "10"), ("UNLINK", "large"), ("PEXPIRE", "large", "50")):
        longest = []
        for product in products:
            with run_server(product) as server:
                send(server, writes)
                longest.append(probe.during(server, functools.partial(call_and_wait, server, words))["stall_ms"])
        print(f"{words[0]}, {LARGE_FIELDS} fields: stalls of {longest[0]:.1f} and {longest[1]:.1f} ms", flush=True)
    return True


PARTS: dict[str, Callable[[list[Product]], bool]] = {"speed": speed, "capacity": capacity, "stalls": stalls}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)} (default: all)")
    parser.add_argument("--bin", type=Path, default=ROOT / "target/release/rumormill-net")
    parser.add_argument("--valkey", type=Path, required=True)
    args = parser.parse_args()
    if unknown := set(args.parts) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}. Allowed: {', '.join(PARTS)}")
    products = [Product(RUMORMILL, str(args.bin.resolve())), Product(VALKEY, str(args.valkey.resolve()))]
    results = [PARTS[part](products) for part in args.parts or PARTS]
    return int(not all(results))


if __name__ == "__main__":
    raise SystemExit(main())
