"""Clients that read, write, delete and increment the same keys over Redis and HTTP, and the check of their history."""

import collections
import http.client
import itertools
import json
import random
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import redis  # type: ignore
from groups import PASSWORD, UNAVAILABLE, connect

CHECKER = Path(__file__).resolve().parent / "checker/Cargo.toml"
TIMEOUT_S = 2
# The clients move on to other keys this often, which keeps each history short enough to check.
KEY_LIFETIME_S = 3
KEYS_IN_USE = 2

# Runs "get", "set", "del" or "incr" on a key, and returns the value or the sum. The number is the value for "set".
Interface = Callable[[str, str, int], int | None]


class NoReplyError(Exception):
    """A write may or may not have taken effect."""


class RefusedError(Exception):
    """The node has said that nothing was written."""


def over_redis(host: str) -> Interface:
    server = connect(host, timeout_s=TIMEOUT_S)

    def run(command: str, key: str, number: int) -> int | None:
        try:
            reply = server.execute_command(command, key, *([number] if command == "set" else []))
        except (redis.BusyLoadingError, redis.ResponseError) as error:
            raise RefusedError from error
        except UNAVAILABLE as error:
            raise NoReplyError from error
        return None if reply is None or command in ("set", "del") else int(reply)

    return run


def over_http(host: str) -> Interface:
    server = http.client.HTTPConnection(host, 7118, timeout=TIMEOUT_S)

    def run(command: str, key: str, number: int) -> int | None:
        requests = {"get": ("GET", ""), "set": ("PUT", str(number)), "del": ("DELETE", ""), "incr": ("POST", "1")}
        method, body = requests[command]
        try:
            server.request(method, f"/keys/{key}", body, {"Authorization": f"Bearer {PASSWORD}"})
            response = server.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            server.close()
            raise (RefusedError if isinstance(error, ConnectionRefusedError) else NoReplyError) from error

        if response.status == 503:
            raise RefusedError
        if response.status not in (200, 404):
            raise NoReplyError
        if response.status == 404 or command in ("set", "del"):
            return None
        return int(text if command == "get" else json.loads(text)["value"])

    return run


class Histories:
    """For each key: the start, the end and the outcome of each request, in the checker's format."""

    def __init__(self) -> None:
        self.keys: dict[str, list[tuple[int, int | None, dict[str, int | None]]]] = collections.defaultdict(list)
        # Increments do not carry one written value to the next.
        self.numbers = itertools.count(1_000_000, 1_000_000)

    def client(self, run: Interface) -> Callable[[], None]:
        def step() -> None:
            key = f"key-{int(time.monotonic() / KEY_LIFETIME_S)}-{random.randrange(KEYS_IN_USE)}"
            command, number = random.choice(["get", "get", "get", "set", "del", "incr"]), next(self.numbers)
            start = time.monotonic_ns()
            try:
                value, end = run(command, key, number), time.monotonic_ns()
            except RefusedError:
                return time.sleep(0.05)
            except NoReplyError:
                value, end = None, None
                time.sleep(0.5)

            outcomes = {"get": {"read": value}, "set": {"write": number}, "del": {"write": None}}
            if end is not None or command != "get":
                self.keys[key].append((start, end, outcomes.get(command, {"increment": value})))  # type: ignore[arg-type]

        return step

    def check(self) -> collections.Counter[str]:
        """How many histories Porcupine finds `Ok`, `Illegal`, or cannot decide in time: `Unknown`."""
        lines = "".join(json.dumps(history) + "\n" for history in self.keys.values())
        command = ["cargo", "run", "--quiet", "--release", "--offline", "--manifest-path", str(CHECKER)]
        return collections.Counter(subprocess.check_output(command, input=lines, text=True).split())
