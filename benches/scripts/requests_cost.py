#!/usr/bin/env python3
"""Times every request of docs/node.md in a real process.

Each request runs on a fresh node, with and without a disk, at a usual size N and at 10 N. The node
first stores N entries of the request's data type. It then gets a pipelined batch of requests, and
the table shows the CPU time of its process, in microseconds for each element that they touch. Waiting
for the disk is not included. "growth" compares 10 N with N; about 1 means that the cost follows the
job. "sibling" compares a request with its nearest sibling, at 10 N. Both show the worse of memory and
disk.

The run fails if the reference has a request without a case, or if a reply is an error. Needs Linux.

  cargo build --release --bin rumormill
  benches/scripts/requests_cost.py
  benches/scripts/requests_cost.py --only 'set_.*' -- --feature-level 2
"""

import argparse
import json
import re
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs/node.md"
SCALE = 10
# The number of elements in a request that takes a list.
LIST = 20
# How often a request that touches all entries is repeated.
REPEATS = 10
SMALL_SET = 100
TIMEOUT_S = 120
# Messages from a peer, which get no reply.
UNANSWERED = ("gossip", "replicate")

Body = dict[str, object]
# Returns the requests for a size.
Batch = Callable[[int], list[Body]]


def each(make: Callable[[int], Body]) -> Batch:
    """One request for each number below the size."""
    return lambda size: [make(number) for number in range(size)]


def same(kind: str, **fields: object) -> Batch:
    return each(lambda _: {"type": kind, **fields})


def few(kind: str, **fields: object) -> Batch:
    return lambda _: [{"type": kind, **fields}] * REPEATS


def lists(make: Callable[[list[int]], Body]) -> Batch:
    """Requests that together list each number below the size."""
    return lambda size: [make(list(range(start, start + LIST))) for start in range(0, size, LIST)]


def with_small_set(size: int) -> list[Body]:
    return ELEMENTS(size) + [{"type": "set_add", "set": "small", "element": number} for number in range(SMALL_SET)]


def small_set_reads(size: int) -> list[Body]:
    return same("set_read", set="small")(size // SMALL_SET * REPEATS)


def new_values(numbers: list[int]) -> list[int]:
    return [-1 - number for number in numbers]


def merge_entries(numbers: list[int]) -> Body:
    return {"type": "kv_merge", "entries": {f"new{number}": {"value": number, "ts": 1} for number in numbers}}


VALUES = each(lambda n: {"type": "broadcast", "message": n})
KEYS = each(lambda n: {"type": "write", "key": f"k{n}", "value": n})
BENCH_KEYS = each(lambda n: {"type": "bench_write", "key": f"k{n}", "value": n})
COUNTERS = each(lambda n: {"type": "counter_add", "counter": f"c{n}", "delta": 1})
ELEMENTS = each(lambda n: {"type": "set_add", "set": "s", "element": n})


@dataclass(frozen=True)
class Case:
    name: str
    sibling: str | None
    stored: Batch
    timed: Batch
    # The timed requests together touch this many elements for each unit of the size.
    passes: int = 1
    # The peer never answers.
    nodes: tuple[str, ...] = ("n1",)


PAIR = ("n1", "n2")


def repeated(kind: str, sibling: str, **fields: object) -> Case:
    """A change of the membership, which cannot be made N times. Only its repetitions are timed."""
    return Case(
        f"{kind}, repeated",
        sibling,
        lambda size: [*KEYS(size), {"type": kind, **fields}],
        same(kind, **fields),
        nodes=PAIR,
    )


CASES = [
    Case("echo", None, VALUES, same("echo", echo="hello")),
    Case("init", "echo", VALUES, same("init", node_id="n1", node_ids=["n1"])),
    Case("topology", "echo", VALUES, same("topology", topology={"n1": []})),
    Case("generate", "echo", VALUES, same("generate")),
    Case("broadcast", None, VALUES, each(lambda n: {"type": "broadcast", "message": -1 - n})),
    Case("add, element", "broadcast", VALUES, each(lambda n: {"type": "add", "element": -1 - n})),
    Case("add, delta", "broadcast", VALUES, same("add", delta=1)),
    Case("gossip_sync", "broadcast", VALUES, lists(lambda ns: {"type": "gossip_sync", "messages": new_values(ns)})),
    Case("gossip", "broadcast", VALUES, each(lambda n: {"type": "gossip", "value": -1 - n}), nodes=PAIR),
    Case(
        "replicate",
        "gossip",
        VALUES,
        each(lambda n: {"type": "replicate", "p_counters": {"n2": n + 1}, "n_counters": {}}),
        nodes=PAIR,
    ),
    Case("read, set", None, VALUES, few("read"), passes=REPEATS),
    Case("read, counter", "echo", same("add", delta=1), same("read")),
    Case("digest", "echo", VALUES, same("digest")),
    Case("digest_sync", "read, set", VALUES, few("digest_sync", remote_digest="", remote_messages=[]), passes=REPEATS),
    Case("write", None, KEYS, KEYS),
    Case("bench_write", "write", KEYS, BENCH_KEYS),
    Case("kv_write", "write", KEYS, each(lambda n: {"type": "kv_write", "key": f"k{n}", "value": n, "ttl": 600})),
    Case("kv_delete", "write", KEYS, each(lambda n: {"type": "kv_delete", "key": f"k{n}"})),
    Case("kv_merge", "write", KEYS, lists(merge_entries)),
    Case("txn", "write", KEYS, lists(lambda ns: {"type": "txn", "txn": [["w", f"k{n}", n] for n in ns]})),
    Case("kv_read", None, KEYS, each(lambda n: {"type": "kv_read", "key": f"k{n}"})),
    Case("read, key", "kv_read", KEYS, each(lambda n: {"type": "read", "key": f"k{n}"})),
    Case("set_add", "kv_write", ELEMENTS, ELEMENTS),
    Case("set_remove", "set_add", ELEMENTS, each(lambda n: {"type": "set_remove", "set": "s", "element": n})),
    Case("set_delete", "set_remove", ELEMENTS, lambda _: [{"type": "set_delete", "set": "s"}]),
    Case("set_read", "counter_read", ELEMENTS, few("set_read", set="s"), passes=REPEATS),
    Case(f"set_read, {SMALL_SET} of all", "set_read", with_small_set, small_set_reads, passes=REPEATS),
    Case("counter_add", "set_add", COUNTERS, COUNTERS),
    Case(
        "counter_add, two counters",
        "counter_add",
        COUNTERS,
        each(lambda n: {"type": "counter_add", "counter": f"c{n % 2}", "delta": 1}),
    ),
    Case("counter_delete", "set_remove", COUNTERS, each(lambda n: {"type": "counter_delete", "counter": f"c{n}"})),
    Case("counter_read", "kv_read", COUNTERS, each(lambda n: {"type": "counter_read", "counter": f"c{n}"})),
    Case("gossip_stats", "echo", VALUES, same("gossip_stats")),
    Case("gossip_status", "gossip_stats", VALUES, same("gossip_status")),
    Case("bench_report", "gossip_stats", BENCH_KEYS, same("bench_report")),
    Case("stats", None, KEYS, same("stats")),
    Case("bench_stats", "stats", BENCH_KEYS, same("bench_stats")),
    Case("members", "gossip_stats", KEYS, same("members"), nodes=PAIR),
    Case("configure", "echo", VALUES, same("configure", fanout=3), nodes=PAIR),
    # Each round sends all values again.
    Case("gossip_round", "read, set", VALUES, few("gossip_round"), passes=REPEATS, nodes=PAIR),
    repeated("join", "members", node_id="n3"),
    repeated("remove", "members", node_id="n2"),
    repeated("leave", "members"),
]


class Node:
    """A running process, and its client."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin and process.stdout
        self.pid = process.pid
        self.stdin = process.stdin
        self.stdout = process.stdout

    def cpu_us(self) -> float:
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1_000

    def send(self, lines: bytes) -> None:
        self.stdin.write(lines)
        self.stdin.flush()

    def ask(self, bodies: list[Body]) -> None:
        """Sends all requests without waiting, and then waits for all replies."""
        if bodies[-1]["type"] in UNANSWERED:
            # The reply to a change shows that the earlier lines have been handled, and are on the disk.
            bodies = [*bodies, {"type": "add", "delta": 1}]
        sender = threading.Thread(target=self.send, args=(b"".join(map(encode, bodies)),), daemon=True)
        sender.start()

        awaited = sum(body["type"] not in UNANSWERED for body in bodies)
        while awaited:
            line = self.stdout.readline()
            if not line or b'"type": "error"' in line:
                sys.exit(f"{bodies[0]['type']} failed: {line.decode() or 'the node exited, or timed out'}")
            if b'"dest": "c1"' in line:
                awaited -= 1
        sender.join()


def encode(body: Body) -> bytes:
    source = "n2" if body["type"] in UNANSWERED else "c1"
    return json.dumps({"src": source, "dest": "n1", "body": {**body, "msg_id": 1}}).encode() + b"\n"


@contextmanager
def started(command: list[str], has_disk: bool) -> Iterator[Node]:
    with ExitStack() as stack:
        if has_disk:
            command = [*command, "--data-dir", stack.enter_context(tempfile.TemporaryDirectory())]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        stack.callback(process.wait)
        stack.callback(process.kill)

        watchdog = threading.Timer(TIMEOUT_S, process.kill)
        watchdog.start()
        stack.callback(watchdog.cancel)
        yield Node(process)


def measure(command: list[str], case: Case, size: int, has_disk: bool) -> float:
    """Returns the CPU microseconds for each element."""
    with started(command, has_disk) as node:
        node.ask([{"type": "init", "node_id": "n1", "node_ids": case.nodes}])
        node.ask(case.stored(size))

        before_us = node.cpu_us()
        node.ask(case.timed(size))
        return (node.cpu_us() - before_us) / (size * case.passes)


def documented_requests() -> set[str]:
    """The first column of the reference's tables of requests and messages, and the headings that name a request."""
    page = REFERENCE.read_text()
    tables = re.findall(r"^\| (?:request|message) \|.*\n(?:\|.*\n)+", page, re.MULTILINE)
    rows = re.findall(r"^\| `(\w+)` \|", "".join(tables), re.MULTILINE)
    return {*rows, *re.findall(r"^### `(\w+)`", page, re.MULTILINE)}


def check_coverage() -> None:
    timed = {str(body["type"]) for case in CASES for body in case.timed(SMALL_SET)}
    differing = timed ^ documented_requests()
    if differing:
        sys.exit(f"only one of this script and {REFERENCE.name} has: {', '.join(sorted(differing))}")


def worst_ratio(costs: list[float], baselines: list[float]) -> str:
    return f"{max(cost / baseline for cost, baseline in zip(costs, baselines, strict=True)):.1f}"


def print_table(command: list[str], cases: list[Case], size: int) -> None:
    usual = {case.name: [measure(command, case, size, has_disk) for has_disk in (False, True)] for case in cases}
    large = {case.name: [measure(command, case, SCALE * size, disk) for disk in (False, True)] for case in cases}

    print(f"| request | memory, {size:,} | {SCALE * size:,} | disk, {size:,} | {SCALE * size:,} | growth | sibling |")
    print("|---|---|---|---|---|---|---|")
    for case in cases:
        costs = [f"{cost:.2f}" for pair in zip(usual[case.name], large[case.name], strict=True) for cost in pair]
        growth = worst_ratio(large[case.name], usual[case.name])
        sibling = ""
        if case.sibling in large:
            sibling = f"{worst_ratio(large[case.name], large[case.sibling])} × {case.sibling}"
        print("|", " | ".join([case.name, *costs, growth, sibling]), "|")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", default=str(ROOT / "target/release/rumormill"), help="the node")
    parser.add_argument("--size", type=int, default=2_000, help=f"the usual size, a multiple of {SMALL_SET}")
    parser.add_argument("--only", default=".*", metavar="REGEX", help="the rows to measure")
    parser.add_argument("--check", action="store_true", help="only check that every request has a case")
    parser.add_argument("options", nargs="*", help="the node's options, after --")
    args = parser.parse_args()
    if args.size <= 0 or args.size % SMALL_SET:
        parser.error(f"--size must be a positive multiple of {SMALL_SET}")

    check_coverage()
    if not args.check:
        cases = [case for case in CASES if re.fullmatch(args.only, case.name)]
        print_table([args.bin, "--log", "error", *args.options], cases, args.size)


if __name__ == "__main__":
    main()
