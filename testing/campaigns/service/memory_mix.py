"""The concurrent clients of the `mix` scenarios in `memory`. Each keeps sending the largest requests of one kind."""

import base64
import collections
import contextlib
import http.client
import json
import random
import socket
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from resp import Client, ErrorReply, encode

BOARDS, PAGE = 4, "p" * 4000
STALL_S = 4
GROWING_SCRIPT = "local t = {} for i = 1, ARGV[1] do t[i] = tostring(i):rep(250) end return #t"
WRITING_SCRIPT = "for i = 1, ARGV[1] do redis.call('set', 'script:' .. i, ARGV[2]) end return 1"


@dataclass
class Target:
    """A node, and the largest value that it accepts."""

    program: Path
    name: str
    http_port: int
    redis_port: int
    value: bytes

    def redis(self, *commands: tuple[str | bytes, ...]) -> None:
        with Client(self.redis_port) as client:
            client.call_all(commands)

    def http(self, method: str, path: str, body: str | None = None) -> None:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=60)) as connection:
            connection.request(method, path, body)
            response = connection.getresponse()
            if response.read().startswith(b'{"error"') or response.status >= 500:
                raise ErrorReply(str(response.status))

    def add_boards(self) -> None:
        for board in range(BOARDS):
            for first in range(0, len(self.value) // 80, 1000):
                pairs = (word for at in range(first, first + 1000) for word in (str(at * 7919 % 100003), f"user:{at}"))
                self.redis(("ZADD", f"board:{board}", *pairs))

    def add_pages(self, count: int) -> None:
        for _ in range(count // 100):
            self.redis(*(("SET", f"page:{random.getrandbits(48)}", PAGE) for _ in range(100)))


def large_key() -> str:
    return f"large:{random.randrange(3)}"


def board() -> str:
    return f"board:{random.randrange(BOARDS)}"


def stall(port: int, requests: list[bytes]) -> None:
    """Sends each request on a connection of its own, and reads nothing."""
    with contextlib.ExitStack() as stack:
        for request in requests:
            stack.enter_context(socket.create_connection(("127.0.0.1", port))).sendall(request)
        time.sleep(STALL_S)


def stall_http(node: Target) -> None:
    paths = [f"/keys/{large_key()}", "/keys?limit=100000", "/keys?watch&prefix=large", "/changes"] * 4
    stall(node.http_port, [f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() for path in paths])


def import_value(node: Target) -> None:
    line = {"type": "string", "name": large_key(), "value_base64": base64.b64encode(node.value).decode()}
    node.http("POST", "/import", json.dumps(line))


def surplus_entries(count: int) -> str:
    return '{"type":"set","name":"a","entries":[' + "{}," * count + "{}]}"


def read_lines(node: Target) -> None:
    node.http("PUT", "/keys/text", "t" * 60_000)
    line = json.dumps({"src": "c1", "dest": node.name, "body": {"type": "kv_read", "key": "text", "msg_id": 1}})
    node.http("POST", "/lines", "\n".join([line] * random.choice([10, 5000])))


def export(node: Target) -> None:
    command = [str(node.program), "ctl", "--node", f"127.0.0.1:{node.http_port}", "export"]
    if subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False).returncode:
        raise ErrorReply("export")


def transact(node: Target) -> None:
    node.redis(("MULTI",), *(("SET", f"multi:{at}", PAGE) for at in range(len(node.value) // 8000)), ("EXEC",))


def broadcast(node: Target) -> None:
    with contextlib.ExitStack() as stack:
        subscribers = [stack.enter_context(Client(node.redis_port)) for _ in range(10)]
        for subscriber in subscribers:
            subscriber.call("SUBSCRIBE", "results")
        node.redis(("PUBLISH", "results", node.value))
        for subscriber in subscribers:
            subscriber.read().value()


def write_long_names(node: Target) -> None:
    name = node.value[: len(node.value) // 8]
    node.redis(
        ("SET", name, "1"), ("ZADD", "chord", "1", name), ("ZRANGE", "chord", "0", "-1"), ("ZREM", "chord", name)
    )


def load_scripts(node: Target) -> None:
    node.redis(*(("SCRIPT", "LOAD", f"return '{random.random()}{PAGE * 60}'") for _ in range(len(node.value) >> 21)))


def numbers(count: int) -> list[str]:
    return list(map(str, range(count)))


CLIENTS: dict[str, Callable[[Target], None]] = {
    "SET": lambda node: node.redis(("SET", large_key(), node.value)),
    "SET EX": lambda node: node.redis(("SET", large_key(), b"t" * len(node.value), "EX", "600")),
    "GET": lambda node: node.redis(("GET", large_key()), ("GET", large_key())),
    "pages": lambda node: node.add_pages(len(node.value) // 8000),
    "MULTI": transact,
    "ZRANGE": lambda node: node.redis(("ZREVRANGE", board(), "0", "9"), ("ZRANGE", board(), "0", "-1")),
    "ZUNIONSTORE": lambda node: node.redis(("ZUNIONSTORE", "union", "2", board(), board())),
    "KEYS": lambda node: node.redis(("KEYS", "*"), ("SCAN", "0")),
    "growing script": lambda node: node.redis(
        ("EVAL", GROWING_SCRIPT, "0", random.choice(["2000", "30000", "9000000"]))
    ),
    "writing script": lambda node: node.redis(("EVAL", WRITING_SCRIPT, "0", str(len(node.value) // 4000), PAGE)),
    "PUBLISH": lambda node: node.redis(*[("PUBLISH", "news", node.value[: 1 << 20])] * 8),
    "broadcast": broadcast,
    "subscriptions": lambda node: stall(node.redis_port, [encode("PSUBSCRIBE", *numbers(len(node.value) // 200))]),
    "long names": write_long_names,
    "RENAME": lambda node: node.redis(("SADD", "next", *numbers(len(node.value) // 70)), ("RENAME", "next", "set")),
    "MGET": lambda node: node.redis(("MGET", *(large_key() for _ in range(random.randint(1, 9))))),
    "SCRIPT LOAD": load_scripts,
    "stalled Redis": lambda node: stall(node.redis_port, [encode("GET", large_key()) * 9, b"SUBSCRIBE news\r\n"] * 8),
    "stalled HTTP": stall_http,
    "HTTP GET": lambda node: node.http("GET", f"/keys/{large_key()}"),
    "lines": read_lines,
    "import": import_value,
    "invalid import": lambda node: node.http("POST", "/import", surplus_entries(len(node.value) // 3)),
    "export": export,
}


def run(nodes: list[Target], seconds: float) -> str:
    """Runs each kind of client on each node. Returns how many requests of each kind have succeeded."""
    deadline = time.monotonic() + seconds
    outcomes: collections.defaultdict[str, list[bool]] = collections.defaultdict(list)

    def repeat(node: Target, kind: str) -> None:
        while time.monotonic() < deadline:
            time.sleep(random.uniform(0, 4 * STALL_S))
            try:
                CLIENTS[kind](node)
                outcomes[kind].append(True)
            except (ErrorReply, OSError, http.client.HTTPException):
                outcomes[kind].append(False)

    with ThreadPoolExecutor(len(nodes) * len(CLIENTS)) as threads:
        for client in [threads.submit(repeat, node, kind) for node in nodes for kind in CLIENTS]:
            client.result()
    return ", ".join(f"{kind} {sum(outcomes[kind])}/{len(outcomes[kind])}" for kind in CLIENTS)
