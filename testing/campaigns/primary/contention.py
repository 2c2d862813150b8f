"""Clients that contend for locks, numbers and set members while one random fault follows another."""

import collections
import contextlib
import itertools
import random
import signal
import time
from collections.abc import Callable

import redis  # type: ignore
from groups import HOSTS, UNAVAILABLE, Group, block, connect, heal, isolate, until


class History:
    """What the clients were told."""

    def __init__(self) -> None:
        self.locks: list[int] = []
        self.numbers: list[int] = []
        self.members: list[int] = []
        self.unique = itertools.count()

    def client(self, host: str) -> Callable[[], None]:
        """A client that stays with one server, and tries every lock in order."""
        server, lock = connect(host, timeout_s=2), 0

        def step() -> None:
            nonlocal lock
            with contextlib.suppress(*UNAVAILABLE, redis.ResponseError):
                # Skips the locks that this server knows to be taken.
                lock += [*server.mget([f"lock:{lock + at}" for at in range(50)]), None].index(None)
                if server.set(f"lock:{lock}", host, nx=True):
                    self.locks.append(lock)
                self.numbers.append(server.incr("number"))
                server.sadd("set", member := next(self.unique))
                self.members.append(member)
            time.sleep(0.05)

        return step

    def errors(self, group: Group) -> dict[str, tuple[int, int]]:
        """Each kind of error with its count, and the number of acknowledged commands."""
        stored = until("the set", lambda: connect(group.primary()).smembers("set"))
        return {
            "locks granted twice": (len(self.locks) - len(set(self.locks)), len(self.locks)),
            "numbers repeated": (len(self.numbers) - len(set(self.numbers)), len(self.numbers)),
            "members missing": (len(set(map(str, self.members)) - stored), len(self.members)),
        }


def inject(group: Group, seed: int, count: int) -> collections.Counter[str]:
    """Two of three faults hit the primary. The servers settle after each."""
    rng = random.Random(seed)
    kinds = ["crash", "empty restart", "pause", "partition", "one-way partition", "broken link", "planned stop"]
    faults = rng.sample(list(itertools.islice(itertools.cycle(kinds), count)), count)
    for fault in faults:
        time.sleep(2)
        primary, seconds = group.primary(), rng.uniform(2, 10)
        host = rng.choice([primary, rng.choice(HOSTS)])
        others = rng.sample([it for it in HOSTS if it != host], 2)
        with contextlib.ExitStack() as repairs:
            if fault == "pause":
                for server in group.processes[host]:
                    server.process.send_signal(signal.SIGSTOP)
                    repairs.callback(server.process.send_signal, signal.SIGCONT)
            elif fault == "partition":
                isolate(host)
                repairs.callback(heal)
            elif fault in ("one-way partition", "broken link"):
                block([(host, others[0]), (others[0], host) if fault == "broken link" else (host, others[1])])
                repairs.callback(heal)
            else:
                group.stop(host, signal.SIGTERM if fault == "planned stop" else signal.SIGKILL)
            time.sleep(seconds)
        if fault == "empty restart":
            # An empty Redis that returns as the master would erase its replicas.
            until("a successor", lambda old=host: group.primary() != old)  # type: ignore[misc]
            group.wipe(host)
        group.start([it for it in HOSTS if it not in group.processes])
    return collections.Counter(faults)
