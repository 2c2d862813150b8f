#!/usr/bin/env python3
"""Counts the user-space instructions per pipelined command beside Valkey. Other load raises the counts of both.

    apt-get install valgrind
    cargo build --release -p rumormill-net
    testing/campaigns/comparison/redis/instructions.py --valkey PATH [--setups single cluster disk] [--shapes SET ...]

A figure is the difference between a long and a short run on existing keys, so fixed costs cancel. `cluster` counts the
writer of three nodes, and depends somewhat on timing, as does `disk`. A ratio above 1 favors the node. Cache misses
and the kernel are not counted, so confirm a result with shapes.py.
"""

import argparse
import contextlib
import dataclasses
import hashlib
import itertools
import random
import re
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "harness"))

from launcher import RUMORMILL, VALKEY, Failure, Product, Server, run_server
from resp import Client, encode

ROOT = Path(__file__).resolve().parents[4]
KEYS, SHORT_RUN, PIPELINE = 4096, 1024, 64
SETUPS = ["single", "cluster", "disk"]
LIMITER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return n"
SESSION = f"SET KEY {'x' * 200} EX 3600"
HASH = "HSET KEY " + " ".join(f"field{at} {'v' * 20}" for at in range(10))
# The commands that prepare a key, and the measured ones. NOW is a rising timestamp.
SHAPES: dict[str, tuple[list[str], list[str]]] = {
    "SET": ([], [f"SET KEY {'x' * 16}"]),
    "SET-EX": ([], [SESSION]),
    "GET": ([SESSION], ["GET KEY"]),
    "GETEX": ([SESSION], ["GETEX KEY EX 3600"]),
    "INCR": (["INCR KEY", "EXPIRE KEY 3600"], ["INCR KEY"]),
    "INCR+EXPIRE": (["INCR KEY"], ["INCR KEY", "EXPIRE KEY 3600"]),
    "HSET": ([HASH], [f"HSET KEY field3 {'w' * 20}"]),
    "HINCRBY": ([HASH, "HINCRBY KEY hits 1"], ["HINCRBY KEY hits 1"]),
    "ZADD": (["ZADD KEY " + " ".join(f"{at} member{at}" for at in range(10))], ["ZADD KEY NOW member3"]),
    "DEL": ([f"SET KEY {'x' * 200}"], ["DEL KEY"]),
    "script": (["INCR KEY"], [f"EVALSHA {hashlib.sha1(LIMITER.encode()).hexdigest()} 1 KEY 3600"]),
}
TIMESTAMPS = itertools.count(1_700_000_000_000)


def send(client: Client, lines: list[str], keys: list[int], replicas: int) -> None:
    """Runs the commands for each key, and waits until the replicas have their writes."""
    named = (line.replace("KEY", f"session:{key * 0x9E3779B97F4A7C15:032x}") for key in keys for line in lines)
    commands = [encode(*line.replace("NOW", str(next(TIMESTAMPS))).split()) for line in named]
    for start in range(0, len(commands), PIPELINE):
        client.socket.sendall(b"".join(batch := commands[start : start + PIPELINE]))
        for _ in batch:
            client.read().value()
    if replicas and client.call("WAIT", str(replicas), "60000") != replicas:
        raise Failure("the replicas have not caught up")


def take_count(server: Server, folder: Path) -> int:
    """Returns the instructions since the previous call."""
    command = ["vgdb", f"--vgdb-prefix={folder}/pipe", f"--pid={server.process.pid}", "dump"]
    subprocess.run(command, check=True, capture_output=True, timeout=60)
    latest = max(folder.glob("profile.*"), key=lambda path: int(path.suffix[1:]))
    return int(re.findall(r"^totals: (\d+)", latest.read_text(), re.MULTILINE)[0])


def measure(product: Product, setup: str, shape: str) -> float:
    (prepare, measured), replicas = SHAPES[shape], 2 if setup == "cluster" else 0
    keys, counts = random.Random(1).sample(range(KEYS), KEYS), []
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        files = (f"--callgrind-out-file={folder}/profile", f"--vgdb-prefix={folder}/pipe")
        counted = dataclasses.replace(product, launcher=("valgrind", "-q", "--tool=callgrind", *files))
        server = stack.enter_context(run_server(counted, setup == "disk"))
        for _ in range(replicas):
            stack.enter_context(run_server(product, primary=server))
        client = stack.enter_context(Client(server.port))
        client.call("SCRIPT", "LOAD", LIMITER)
        send(client, prepare + measured, sorted(keys), replicas)
        for length in (SHORT_RUN, KEYS):
            if shape == "DEL":
                send(client, prepare, sorted(keys), replicas)
            take_count(server, folder)
            send(client, measured, keys[:length], replicas)
            counts.append(take_count(server, folder))
    return (counts[1] - counts[0]) / (KEYS - SHORT_RUN)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--valkey", type=Path, required=True)
    parser.add_argument("--bin", type=Path, default=ROOT / "target/release/rumormill-net")
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=SETUPS)
    parser.add_argument("--shapes", nargs="+", choices=list(SHAPES), default=list(SHAPES))
    args = parser.parse_args()
    node = Product(RUMORMILL, str(args.bin.resolve()), ("--max-memory", "256MiB"))
    valkey = Product(VALKEY, str(args.valkey.resolve()), ("--maxmemory", "256mb"))
    for setup in args.setups:
        print(f"{setup:14}{RUMORMILL:>10}{VALKEY:>10}{'ratio':>8}")
        ratios = []
        for shape in args.shapes:
            ours, theirs = measure(node, setup, shape), measure(valkey, setup, shape)
            ratios.append(theirs / ours)
            print(f"{shape:14}{ours:10.0f}{theirs:10.0f}{ratios[-1]:8.2f}", flush=True)
        print(f"worst ratio {min(ratios):.2f}, geometric mean {statistics.geometric_mean(ratios):.2f}\n")


if __name__ == "__main__":
    main()
