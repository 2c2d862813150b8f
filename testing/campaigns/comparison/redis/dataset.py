"""Measures memory, stalls and the time to copy a million keys. Each round starts a new server."""

import time

import load
import probe
from launcher import Failure, Product, Server, Service, run_server
from resp import Client
from samples import Samples

KEYS = 1_000_000
ROWS = ("memory", "copy", "stalls")
IDLE_S = 0.5


def expect_count(command: str, found: object, expected: int) -> None:
    if found != expected:
        raise Failure(f"{command} reported {found} keys instead of {expected}")


def scrape(server: Server) -> None:
    if isinstance(server, Service):
        server.request("GET", "/metrics")
    else:
        server.call("INFO", "everything")


def scan(server: Server, keys: int) -> None:
    cursor, found = b"0", 0
    with Client(server.port) as client:
        for _ in range(keys + 1):
            cursor, names = client.call("SCAN", cursor.decode(), "COUNT", "1000")
            found += len(names)
            if cursor == b"0":
                break
    # SCAN may repeat keys.
    expect_count("SCAN", min(found, keys), keys)


def list_keys(server: Server, keys: int) -> None:
    with Client(server.port) as client:
        expect_count("KEYS", len(client.call("KEYS", "*")), keys)


def copy(product: Product, primary: Server, keys: int) -> dict[str, float]:
    """Measures from the start of a new process until it serves all keys."""
    start, cpu_before = time.monotonic(), primary.cpu_seconds()
    with run_server(product, primary=primary) as replica:
        replica.wait_for(("DBSIZE",), lambda size: size == keys)
        seconds = time.monotonic() - start
        cpu_seconds = replica.cpu_seconds() + primary.cpu_seconds() - cpu_before
    if isinstance(primary, Service):
        primary.request("DELETE", f"/members/{replica.name}")
    return {"seconds": seconds, "cpu_s": cpu_seconds}


def measure(product: Product, rows: set[str], keys: int, data: bytes, samples: Samples) -> None:
    name = product.name
    with run_server(product) as server:
        samples.record("memory-empty", name, mb=server.resident_bytes() / 1e6)
        start = time.monotonic()
        load.preload(server, data)
        samples.record("load", name, seconds=time.monotonic() - start)
        expect_count("DBSIZE", server.call("DBSIZE"), keys)
        samples.record("stall-idle", name, **probe.during(server, lambda: time.sleep(IDLE_S)))
        samples.record("memory-loaded", name, mb=server.resident_bytes() / 1e6)
        if rows & {"memory", "stalls"}:
            samples.record("stall-scrape", name, **probe.during(server, lambda: scrape(server)))
            samples.record("stall-scan", name, **probe.during(server, lambda: scan(server, keys)))
            samples.record("memory-scanned", name, mb=server.resident_bytes() / 1e6)
        if "copy" in rows:
            samples.record("copy", name, **copy(product, server, keys))
        if "stalls" in rows:
            samples.record("stall-keys", name, **probe.during(server, lambda: list_keys(server, keys)))
            if isinstance(server, Service):
                samples.record("stall-list", name, **probe.during(server, lambda: server.request("GET", "/keys")))
            samples.record("stall-flush", name, **probe.during(server, lambda: server.call("FLUSHDB")))
            expect_count("DBSIZE", server.call("DBSIZE"), 0)
