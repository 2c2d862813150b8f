"""A rolling upgrade of diskless nodes as in docs/operating/upgrading.md, while HTTP clients write and delete.

The clients use every node that reports ready, as behind a load balancer. They must get no error and lose no write.
"""

import json
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from launcher import free_ports
from nodes import PATIENCE_S, Failed, Service
from redis_nodes import PIPELINE_LENGTH

NAMES = ["n1", "n2", "n3"]
# Enough that a restarted node needs several messages to catch up.
KEYS = 4_000
# A client sends its requests immediately after /ready, so this is a wide margin even on a busy machine.
DRAIN_S = 5
PAUSE_S = 0.05


def count_keys(node: Service) -> int:
    return int(node.get("/store?limit=1", default={}).get("count", 0))


def fill(node: Service) -> None:
    for first in range(0, KEYS, PIPELINE_LENGTH):
        keys = range(first, first + PIPELINE_LENGTH)
        bodies = [{"type": "write", "msg_id": key, "key": f"old-{key}", "value": "v" * 80} for key in keys]
        lines = "".join(json.dumps({"src": "check", "dest": node.name, "body": body}) + "\n" for body in bodies)
        status, replies = node.http("POST", "/lines", lines)
        if status != 200 or replies.count(b'"write_ok"') != len(keys):
            raise node.failed(f"rejects writes: {status} {replies[:300]!r}")


def wait_until(is_done: Callable[[], bool], goal: str, meanwhile: Callable[[], None] = lambda: None) -> None:
    end = time.monotonic() + 2 * PATIENCE_S
    while not is_done():
        if time.monotonic() > end:
            raise Failed(f"timed out waiting until {goal}")
        meanwhile()
        time.sleep(PAUSE_S)


class Clients:
    """Writes new keys, and deletes one of the initial keys for every second write."""

    def __init__(self, nodes: dict[str, Service]):
        self.nodes = nodes
        self.written = 0
        self.deleted = 0

    def work(self) -> None:
        for node in self.nodes.values():
            if node.http("GET", "/ready")[0] != 200:
                continue
            self.request(node, "PUT", f"/store/new-{self.written}")
            self.written += 1
            if self.written % 2 == 0 and self.deleted < KEYS:
                self.request(node, "DELETE", f"/store/old-{self.deleted}")
                self.deleted += 1

    def request(self, node: Service, method: str, path: str) -> None:
        answer = node.http(method, path, '"x"' if method == "PUT" else None)
        if answer[0] != 200:
            raise node.failed(f"reports ready, but answers {answer} to {method} {path}")

    def wait_for_keys(self) -> None:
        count = KEYS + self.written - self.deleted
        wait_until(lambda: all(count_keys(node) == count for node in self.nodes.values()), f"all have {count} keys")


def check(ours: Path, theirs: Path) -> None:
    new, old = ours / "rumormill-net", theirs / "rumormill-net"
    with ExitStack() as stack:
        addresses = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        nodes: dict[str, Service] = {}
        clients = Clients(nodes)

        def start(name: str, program: Path, *options: str) -> None:
            joins = [f"--join={other}@{addresses[other]}" for other in nodes if other != name]
            nodes[name] = stack.enter_context(Service(program, None, name, addresses[name], [*joins, *options]))

        def replace(name: str) -> None:
            stopped = nodes[name].process
            stopped.terminate()
            wait_until(lambda: stopped.poll() is not None, f"{name} exits", clients.work)

            start(name, new, f"--expect-members={len(NAMES)}", f"--drain-seconds={DRAIN_S}")
            node = nodes[name]
            command = [str(new), "ctl", f"--node={node.http_address}", "ready", f"--wait={PATIENCE_S}"]
            ctl = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            wait_until(lambda: ctl.poll() is not None, f"ctl reports on {name}", clients.work)
            if ctl.returncode != 0:
                raise node.failed("does not become ready")
            if (count := count_keys(node)) < KEYS - clients.deleted:
                raise node.failed(f"reports ready with only {count} keys")

        for name in NAMES:
            start(name, old, f"--drain-seconds={DRAIN_S}")
        wait_until(lambda: all(node.get("/ready") is not None for node in nodes.values()), "all are ready")
        fill(nodes["n1"])
        clients.wait_for_keys()

        for name in NAMES:
            replace(name)
        clients.work()
        clients.wait_for_keys()
