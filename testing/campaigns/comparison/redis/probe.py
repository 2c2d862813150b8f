"""Measures the longest delay that a second client sees while a server does other work."""

import multiprocessing
import time
from collections.abc import Callable
from multiprocessing.connection import Connection

import load
from launcher import Server
from resp import Client

PROBE_INTERVAL_S = 0.001
# Work that a server defers until after its reply also counts.
TRAILING_S = 0.2


def probe(port: int, parent: Connection) -> None:
    longest = 0.0
    with Client(port) as client:
        client.call("GET", load.key(0))
        parent.send("started")
        while not parent.poll(PROBE_INTERVAL_S):
            start = time.monotonic()
            client.call("GET", load.key(0))
            longest = max(longest, time.monotonic() - start)
    parent.send(1000 * longest)


def during(server: Server, action: Callable[[], object]) -> dict[str, float]:
    """Runs `action`, and returns its duration and the slowest probe."""
    # A thread would also measure its waits for the interpreter lock.
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=probe, args=(server.port, theirs))
    process.start()
    theirs.close()
    try:
        ours.recv()
        start = time.monotonic()
        action()
        seconds = time.monotonic() - start
        time.sleep(TRAILING_S)
        ours.send("stop")
        return {"stall_ms": ours.recv(), "seconds": seconds}
    finally:
        process.kill()
        process.join()
