"""Generates load with redis-cli and redis-benchmark. Keys have 20 bytes and values 100."""

import csv
import random
import subprocess
from collections.abc import Iterator

from launcher import Failure, Server
from resp import TIMEOUT_S, encode

VALUE_BYTES = 100
# redis-benchmark replaces the placeholder with 12 digits.
PLACEHOLDER = "__rand_int__"
KEY_PREFIX, COUNTER_PREFIX = "strings:", "counter:"


def key(number: int, prefix: str = KEY_PREFIX) -> str:
    return f"{prefix}{number:012}"


def values() -> Iterator[str]:
    """Yields random values, because Redis compresses repetitive ones when it replicates them."""
    generator = random.Random(1)
    while True:
        yield generator.randbytes(VALUE_BYTES // 2).hex()


def string_writes(count: int) -> bytes:
    return b"".join(encode("SET", key(number), value) for number, value in zip(range(count), values(), strict=False))


def counter_writes(count: int) -> bytes:
    return b"".join(encode("INCR", key(number, COUNTER_PREFIX)) for number in range(count))


def run_tool(tool: str, server: Server, arguments: list[str], stdin: bytes = b"") -> str:
    command = [tool, "-h", "127.0.0.1", "-p", str(server.port), *arguments]
    result = subprocess.run(command, input=stdin, capture_output=True, timeout=TIMEOUT_S)
    if result.returncode != 0:
        raise Failure(f"{tool} failed: {(result.stderr or result.stdout)[:300].decode(errors='replace')}")
    return result.stdout.decode()


def preload(server: Server, commands: bytes) -> None:
    run_tool("redis-cli", server, ["--pipe"], commands)


def benchmark(server: Server, command: str, keys: int, requests: int, connections: int, depth: int) -> dict[str, float]:
    """Sends `command` for random keys, in pipelines of `depth` requests. Fails on any error reply."""
    words = [command, (COUNTER_PREFIX if command == "INCR" else KEY_PREFIX) + PLACEHOLDER]
    words += [next(values())] if command == "SET" else []
    options = ["--csv", "-r", str(keys), "-n", str(requests), "-c", str(connections), "-P", str(depth)]
    row = next(csv.DictReader(run_tool("redis-benchmark", server, options + words).splitlines()))
    return {"per_s": float(row["rps"]), "p50_ms": float(row["p50_latency_ms"]), "p99_ms": float(row["p99_latency_ms"])}
