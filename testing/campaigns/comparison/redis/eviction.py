#!/usr/bin/env python3
"""Measures LRU eviction with real processes.

sessions   300 sessions are read on one node, while another node writes three times the budget in cold pages. Fails
           if a session is lost or a write is refused. It runs with and without disks, and with the third node down.
hit rate   a cache-aside client with a Zipf distribution, on one node, on three nodes that each read their own keys,
           and on redis-server with as many keys. Fails if the hit rate is more than one point below that of Redis.
"""

import argparse
import contextlib
import itertools
import random
import sys
import threading
import time
from collections import OrderedDict
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "harness"))

from launcher import REDIS, RUMORMILL, Product, Server, run_server, wait_for_replicas
from resp import Client

ROOT = Path(__file__).resolve().parents[4]
BUDGET_BYTES = 32 << 20
VALUE = "x" * 3000
SESSIONS = [f"session:{number}" for number in range(300)]
KEYS, REQUESTS, EXPONENT, SEED = 50_000, 200_000, 0.99, 1
# The clock of Redis's LRU has whole seconds, so the cache has to turn over much more slowly than that.
REQUESTS_PER_SECOND = 4000
BATCH_SIZE = 30


@contextlib.contextmanager
def cluster(program: str, size: int, is_durable: bool) -> Iterator[list[Server]]:
    product = Product(RUMORMILL, program, ("--max-memory", str(BUDGET_BYTES), "--eviction", "allkeys-lru"))
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(run_server(product, is_durable, name="n1"))]
        for number in range(2, size + 1):
            nodes.append(stack.enter_context(run_server(product, is_durable, nodes[0], f"n{number}")))
        wait_for_replicas(nodes)
        yield nodes


def sessions(program: str, is_durable: bool, is_third_down: bool) -> bool:
    with cluster(program, 3, is_durable) as (one, two, three), Client(one.port) as reader, Client(two.port) as writer:
        reader.call_all([("SET", session, "ada", "EX", "1800") for session in SESSIONS])
        wait_for_replicas([one, two, three])
        if is_third_down:
            three.process.kill()
        done, misses = threading.Event(), []

        def read_sessions() -> None:
            while not done.wait(0.05):
                misses.append(reader.call_all([("GET", session) for session in SESSIONS]).count(None))

        thread, began = threading.Thread(target=read_sessions), time.monotonic()
        thread.start()
        try:
            for first in range(0, 3 * BUDGET_BYTES // len(VALUE), BATCH_SIZE):
                writer.call_all([("SET", f"page:{first + at}", VALUE, "EX", "3600") for at in range(BATCH_SIZE)])
        finally:
            done.set()
            thread.join()
        seconds = time.monotonic() - began
        wait_for_replicas([two, one])
        left = [node.call("EXISTS", *SESSIONS) for node in (one, two)]
    setup = f"{'with' if is_durable else 'without'} disks, the third node {'down' if is_third_down else 'up'}"
    print(f"sessions {setup}: {left} left after {seconds:.1f} s, {sum(misses)} misses, no write refused", flush=True)
    return left == [len(SESSIONS)] * 2 and not any(misses)


def hit_rate(servers: list[Server], requests: list[int]) -> float:
    """The share of hits in percent, after the first quarter of the requests."""
    hits, began = [], time.monotonic()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Client(server.port)) for server in servers]
        for first in range(0, len(requests), BATCH_SIZE):
            time.sleep(max(0, began + first / REQUESTS_PER_SECOND - time.monotonic()))
            for at, client in enumerate(clients):
                keys = [f"key:{key:05}" for key in requests[first : first + BATCH_SIZE] if key % len(clients) == at]
                found = [length > 0 for length in client.call_all([("STRLEN", key) for key in keys])]
                client.call_all([("SET", key, VALUE) for key, is_hit in zip(keys, found, strict=True) if not is_hit])
                hits += found
    measured = hits[len(hits) // 4 :]
    return 100 * sum(measured) / len(measured)


def exact_hit_rate(capacity: int, requests: list[int]) -> float:
    cache: OrderedDict[int, bool] = OrderedDict()
    hits = []
    for key in requests:
        hits.append(cache.pop(key, False))
        cache[key] = True
        if len(cache) > capacity:
            cache.popitem(last=False)
    measured = hits[len(hits) // 4 :]
    return 100 * sum(measured) / len(measured)


def redis_hit_rate(capacity: int, requests: list[int]) -> tuple[float, object]:
    with run_server(Product(REDIS, "redis-server", ("--maxmemory-policy", "allkeys-lru"))) as redis:
        with Client(redis.port) as client:
            for key in range(capacity):
                client.call("SET", f"key:{key:05}", VALUE)
            used = client.call("INFO", "memory").split(b"used_memory:")[1].split()[0]
            client.call_all([("FLUSHALL",), ("CONFIG", "SET", "maxmemory", used.decode())])
        return hit_rate([redis], requests), redis.call("DBSIZE")


def hit_rates(program: str) -> bool:
    weights = list(itertools.accumulate(rank**-EXPONENT for rank in range(1, KEYS + 1)))
    requests = random.Random(SEED).choices(range(KEYS), cum_weights=weights, k=REQUESTS)
    rates, capacity = [], 0
    for size in (1, 3):
        with cluster(program, size, is_durable=False) as nodes:
            rates.append(hit_rate(nodes, requests))
            capacity = int(str(nodes[0].call("DBSIZE")))
        print(f"hit rate of {size} node(s): {rates[-1]:.1f} % with {capacity} keys", flush=True)
    redis, keys = redis_hit_rate(capacity, requests)
    print(f"hit rate of Redis: {redis:.1f} % with {keys} keys")
    print(f"hit rate of an exact LRU cache: {exact_hit_rate(capacity, requests):.1f} % with {capacity} keys")
    return min(rates) >= redis - 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", type=Path, default=ROOT / "target/release/rumormill-net")
    parser.add_argument("--only", choices=("sessions", "hit-rate"))
    options = parser.parse_args()
    if not options.program.is_file():
        parser.error(f"{options.program} does not exist; build it, or name another with --program")
    program, results = str(options.program.resolve()), []
    if options.only != "hit-rate":
        results += [sessions(program, *setup) for setup in itertools.product((False, True), repeat=2)]
    if options.only != "sessions":
        results.append(hit_rates(program))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
