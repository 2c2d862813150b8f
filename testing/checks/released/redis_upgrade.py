"""A rolling upgrade of a released cluster while Redis clients write to every node that is ready."""

import itertools
import random
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from launcher import free_ports
from nodes import PATIENCE_S, Failed
from redis_data import BINARY, DAY, fill, fill_numbers, update_numbers
from redis_nodes import ForwardingService, Model, RedisService, noon, wait_for_voters
from resp import Command

NAMES = ["n1", "n2", "n3"]
# Transactions that each ready node must acknowledge between two steps of the upgrade.
TRANSACTIONS_PER_STEP = 20
PAUSE_S = 0.02


def transaction(name: str, number: int, rng: random.Random) -> list[Command]:
    """Commands for one node. Those on shared keys commute, and all others use keys that only this node writes."""
    own, field = f"{name}:{rng.randrange(4)}", f"field {rng.randrange(4)}"
    key = f"{rng.choice(['string', 'counter', 'hash', 'set'])}:{own}"
    choices: list[Command] = [
        ("SET", f"string:{own}", BINARY + b"%d" % number),
        ("SET", f"string:{own}", number, "EXAT", noon(DAY)),
        ("INCRBY", f"counter:{own}", rng.randint(-5, 9)),
        ("HSET", f"hash:{own}", field, number, BINARY, BINARY),
        ("HDEL", f"hash:{own}", field),
        ("SADD", f"set:{own}", field),
        ("SREM", f"set:{own}", field),
        ("EXPIREAT", key, noon(DAY + rng.randrange(100))),
        ("PERSIST", key),
        ("DEL", key),
    ]
    shared: list[Command] = [("INCRBY", "hits", 1), ("HSET", "latest", name, number), ("SADD", "all", number)]
    shared.append(rng.choice(update_numbers("shared", name)))
    return [("MULTI",), *rng.sample(choices, 3), *shared, ("EXEC",)]


class Load:
    """Clients that write to the nodes in `ready` until `is_over` is set. No command may fail."""

    def __init__(self, model: Model, seed: int):
        self.model, self.rng = model, random.Random(seed)
        self.ready: dict[str, RedisService] = {}
        self.rounds = 0
        # Held while a command is in flight, so a node that is taken out has no unacknowledged write.
        self.changed = threading.Condition()
        self.is_over = threading.Event()

    def run(self) -> None:
        numbers = itertools.count()
        try:
            while not self.is_over.wait(PAUSE_S):
                with self.changed:
                    for name, node in self.ready.items():
                        commands = transaction(name, next(numbers), self.rng)
                        self.model.write(node, self.rng.choice([0, 7]), commands)
                    self.rounds += 1
                    self.changed.notify_all()
        finally:
            with self.changed:
                self.is_over.set()
                self.changed.notify_all()

    def wait_for_progress(self) -> None:
        """Each transaction has its own timeout. One for all of them would measure the speed of the machine."""
        with self.changed:
            goal = self.rounds + TRANSACTIONS_PER_STEP
            self.changed.wait_for(lambda: self.rounds >= goal or self.is_over.is_set())


def check(ours: Path, theirs: Path, strategy: str, has_disks: bool, has_primary: bool = False) -> None:
    seed = random.randrange(2**32)
    try:
        upgrade(ours / "rumormill-net", theirs / "rumormill-net", strategy, has_disks, has_primary, seed)
    except Failed as why:
        raise Failed(f"with commands from seed {seed}: {why}") from None


def upgrade(new: Path, old: Path, strategy: str, has_disks: bool, has_primary: bool, seed: int) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))) if has_disks else None
        addresses = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        model = Model()
        load = Load(model, seed)

        def launch(name: str, program: Path, service: type[RedisService]) -> RedisService:
            options = [f"--strategy={strategy}", *(f"--join={other}@{addresses[other]}" for other in load.ready)]
            return stack.enter_context(service(program, folder, name, addresses[name], options))

        def start(name: str, program: Path) -> RedisService:
            node = launch(name, program, ForwardingService if has_primary else RedisService)
            node.connect()
            with load.changed:
                load.ready[name] = node
            return node

        def replace(name: str, program: Path) -> None:
            # With a disk, a crash must lose nothing either.
            crashes = has_disks and name != "n2"
            with load.changed:
                node = load.ready.pop(name)
                if crashes and has_primary:
                    # The model has one order of writes, so the next primary must have all earlier ones.
                    model.write(node, 0, [("SET", "crashed", name)])
                    if node.run(0, [("WAIT", 2, PATIENCE_S * 500)]) != [2]:
                        raise node.failed("reports that the primary's writes do not reach both other nodes")
                if crashes:
                    node.kill()
            if not crashes:
                node.stop()
            load.wait_for_progress()
            start(name, program)
            load.wait_for_progress()

        def compare(when: str) -> None:
            with load.changed:
                model.wait_for(load.ready.values(), when)

        nodes = [start(name, old) for name in NAMES]
        fill(model, nodes)
        fill_numbers(model, nodes)
        with ThreadPoolExecutor(1) as pool:
            clients = pool.submit(load.run)
            try:
                load.wait_for_progress()
                replace("n1", new)
                compare("with one upgraded node")
                replace("n2", new)
                compare("with two upgraded nodes")
                # While a released node is a member, an upgrade can be rolled back.
                replace("n1", old)
                compare("after n1 was rolled back")
                replace("n1", new)
                replace("n3", new)
                if has_primary:
                    wait_for_voters(list(load.ready.values()))
                load.wait_for_progress()
            finally:
                load.is_over.set()
                clients.result()
        compare("after the upgrade")
        if has_disks:
            for name in NAMES:
                load.ready.pop(name).kill()
            # Without a primary, each node answers from its own copy.
            model.wait_for([launch(name, new, RedisService) for name in NAMES], "after all upgraded nodes were killed")
