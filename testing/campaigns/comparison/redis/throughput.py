"""Measures requests per second, latency and CPU time per request."""

import contextlib
import time
from dataclasses import dataclass

import load
from launcher import Product, Server, run_server, wait_for_replicas
from samples import Samples, alternate

KEYS = 100_000
MEASUREMENT_S = 1.1
WARM_UP_REQUESTS = 10_000
CONNECTION_COUNTS = (1, 4, 16, 64, 256)


@dataclass(frozen=True)
class Workload:
    command: str = "SET"
    connections: int = 32
    depth: int = 1
    copies: int = 1
    is_durable: bool = False


WORKLOADS = {
    "writes": Workload(),
    "replicated": Workload(copies=3),
    "durable": Workload(is_durable=True),
    "set": Workload("SET", depth=16),
    "get": Workload("GET", depth=16),
    "incr": Workload("INCR", depth=16),
}


def connections_row(connections: int) -> str:
    return f"connections-{connections}"


def run_round(servers: list[Server], workload: Workload, keys: int, requests: float) -> dict[str, float]:
    """Loads the first server. CPU time covers all servers, until the replicas have caught up."""
    in_flight = workload.connections * workload.depth
    count = max(2, round(requests / in_flight)) * in_flight
    cpu_before = sum(server.cpu_seconds() for server in servers)
    figures = load.benchmark(servers[0], workload.command, keys, count, workload.connections, workload.depth)
    if workload.copies > 1:
        start = time.monotonic()
        wait_for_replicas(servers)
        figures["lag_ms"] = 1000 * (time.monotonic() - start)
    figures["cpu_us"] = 1e6 * (sum(server.cpu_seconds() for server in servers) - cpu_before) / count
    return figures | {"requests": count}


def measure(row: str, workload: Workload, products: list[Product], rounds: int, scale: float, samples: Samples) -> None:
    """All keys exist before the first round, so servers of different speeds do the same work per request."""
    keys = max(1, round(KEYS * scale))
    initial_data = load.counter_writes(keys) if workload.command == "INCR" else load.string_writes(keys)
    clusters: dict[Product, list[Server]] = {}
    rates: dict[Product, float] = {}
    with contextlib.ExitStack() as stack:
        for product in products:
            servers = [stack.enter_context(run_server(product, workload.is_durable))]
            for _ in range(workload.copies - 1):
                servers.append(stack.enter_context(run_server(product, workload.is_durable, servers[0])))
            wait_for_replicas(servers)
            load.preload(servers[0], initial_data)
            wait_for_replicas(servers)
            clusters[product] = servers
            rates[product] = run_round(servers, workload, keys, WARM_UP_REQUESTS * workload.depth * scale)["per_s"]
        for product in alternate(products, rounds):
            figures = run_round(clusters[product], workload, keys, rates[product] * MEASUREMENT_S * scale)
            samples.record(row, product.name, **figures)
