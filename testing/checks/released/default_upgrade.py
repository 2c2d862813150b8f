"""A rolling upgrade of a released cluster without `--redis-primary` into the default mode, under Redis and HTTP load.

The upgrade changes where commands run, so the commands commute: each adds a number of its own to a set. A write that
fails may be lost, but an acknowledged one must not.
"""

import itertools
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from nodes import PATIENCE_S, Failed, free_ports
from redis_nodes import DefaultService, wait_for_voters

NAMES = ["n1", "n2", "n3"]
# Writes of each interface that each ready node must acknowledge between two steps of the upgrade.
WRITES_PER_STEP = 10
PAUSE_S = 0.02


class Load:
    """Clients that write to the nodes in `ready` until `is_over` is set."""

    def __init__(self) -> None:
        self.ready: dict[str, DefaultService] = {}
        self.acknowledged: set[bytes] = set()
        # The rounds in which every write has succeeded.
        self.rounds = 0
        # Held while a write is in flight.
        self.changed = threading.Condition()
        self.is_over = threading.Event()

    def run(self) -> None:
        numbers = itertools.count()
        try:
            while not self.is_over.wait(PAUSE_S):
                with self.changed:
                    results = [self.write(node, next(numbers)) for node in self.ready.values()]
                    self.rounds += all(results)
                    self.changed.notify_all()
        finally:
            with self.changed:
                self.is_over.set()
                self.changed.notify_all()

    def write(self, node: DefaultService, number: int) -> bool:
        """Writes through both interfaces. Only HTTP may fail, because the Redis client repeats its command."""
        node.run(0, [("SADD", "numbers", f"redis-{number}")])
        self.acknowledged.add(b"redis-%d" % number)

        status, _ = node.http("PUT", f"/keys/numbers?element=http-{number}")
        if status != 200:
            return False
        self.acknowledged.add(b"http-%d" % number)
        return True

    def wait_for_progress(self) -> None:
        with self.changed:
            goal = self.rounds + WRITES_PER_STEP
            if not self.changed.wait_for(lambda: self.rounds >= goal or self.is_over.is_set(), 4 * PATIENCE_S):
                raise Failed(f"writes keep failing at {list(self.ready)}")


def check(ours: Path, theirs: Path, had_disks: bool) -> None:
    """Without `had_disks`, each node gets its first data directory with the upgrade."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-")))
        addresses = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        load = Load()

        def launch(name: str, programs: Path, seeds: list[str]) -> DefaultService:
            directory = folder if had_disks or programs == ours else None
            options = [f"--join={seed}@{addresses[seed]}" for seed in seeds]
            service = DefaultService(programs / "rumormill-net", directory, name, addresses[name], options)
            stack.enter_context(service)
            return service

        def start(name: str, programs: Path) -> None:
            node = launch(name, programs, list(load.ready))
            node.connect()
            with load.changed:
                load.ready[name] = node

        for name in NAMES:
            start(name, theirs)
        with ThreadPoolExecutor(1) as pool:
            clients = pool.submit(load.run)
            try:
                for name in NAMES:
                    load.wait_for_progress()
                    with load.changed:
                        node = load.ready.pop(name)
                    node.stop()
                    load.wait_for_progress()
                    start(name, ours)
                wait_for_voters(list(load.ready.values()))
                load.wait_for_progress()
            finally:
                load.is_over.set()
                clients.result()
        require_all(load.ready["n1"], load.acknowledged, "after the upgrade")

        for node in load.ready.values():
            node.kill()
        restarted = [launch(name, ours, []) for name in NAMES]
        require_all(restarted[0], load.acknowledged, "after all upgraded nodes were killed")


def require_all(node: DefaultService, acknowledged: set[bytes], when: str) -> None:
    end = time.monotonic() + PATIENCE_S
    while missing := acknowledged - set(node.run(0, [("SMEMBERS", "numbers")])[0]):
        if time.monotonic() > end:
            raise node.failed(f"is missing {len(missing)} of {len(acknowledged)} writes {when}: {sorted(missing)[:10]}")
        time.sleep(0.2)
