"""Clients that write unique keys through a Service and wait for a majority. They never retry."""

import itertools
import random
import threading
import time
from collections import deque
from collections.abc import Callable

WRITERS = 3
WRITE_INTERVAL_S = 0.3
# Proxies learn of a change in readiness with a delay.
PROXY_DELAY_S = 2


class Clients:
    def __init__(
        self, ready: Callable[[], list[str]], write: Callable[[str, str], tuple[int, str]], pods_to_serve: int
    ) -> None:
        self._pods_to_serve = pods_to_serve
        self.acknowledged: list[str] = []
        self.errors: list[str] = []
        self._ready, self._write = ready, write
        self._keys = itertools.count()
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._run, daemon=True) for _ in range(WRITERS)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def _run(self) -> None:
        history: deque[tuple[float, list[str]]] = deque()
        while not self._stopped.wait(WRITE_INTERVAL_S):
            now = time.monotonic()
            # Clients start once enough Pods are ready. After that, a Service without endpoints is an error.
            ready = self._ready()
            if history or len(ready) >= self._pods_to_serve:
                history.append((now, ready))
            while len(history) > 1 and history[1][0] <= now - PROXY_DELAY_S:
                history.popleft()
            if history:
                self._write_one(history[0][1])

    def _write_one(self, addresses: list[str]) -> None:
        key = f"k{next(self._keys)}"
        address = random.choice(addresses) if addresses else None
        status, body = self._write(address, key) if address else (0, "no Pod is ready")
        if status == 200:
            self.acknowledged.append(key)
        else:
            self.errors.append(f"{time.strftime('%X', time.gmtime())} {key} at {address}: {status} {body.strip()}")
