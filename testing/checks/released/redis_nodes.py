"""A service with a Redis port, and a model of the keys that its cluster must store."""

import hashlib
import time
from collections.abc import Iterable, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any
from urllib.parse import quote

from launcher import free_ports
from nodes import PATIENCE_S, Service
from resp import Client, Command, ErrorReply, Reply, Word, to_bytes

# From "DATABASE KEY" to the type, the value, and the day of the deadline or None. Bytes are spelled by `text`.
Keys = dict[str, list[Any]]
DATABASES = 16
DAY_S = 86_400
PIPELINE_LENGTH = 500


def noon(day: int) -> int:
    """A deadline for EXPIREAT. Only its day is compared, because copies may expire slightly late."""
    return day * DAY_S + DAY_S // 2


def text(argument: Word) -> str:
    data = to_bytes(argument)
    return quote(data, safe="/:") if len(data) < 1_000 else f"{len(data)} bytes, {hashlib.sha256(data).hexdigest()}"


def add(number: str, delta: str) -> str:
    """The exact sum. It equals a sum of scores only if both numbers are exact in binary."""
    return f"{(Decimal(number) + Decimal(delta)).normalize():f}"


def read_command(kind: str, key: bytes) -> Command:
    if kind == "zset":
        return ("ZRANGE", key, 0, -1, "WITHSCORES")
    return ({"string": "GET", "hash": "HGETALL", "set": "SMEMBERS", "none": "EXISTS"}[kind], key)


class RedisService(Service):
    """`rumormill-net` with one Redis connection. It executes its own clients' commands."""

    MODE_OPTIONS: Sequence[str] = ["--redis-primary=off"]

    def __init__(self, program: Path, directory: Path | None, name: str, address: str, options: Sequence[str] = ()):
        self.redis_port = free_ports(1)[0]
        self.connection: Client | None = None
        options = [*options, *self.MODE_OPTIONS, f"--redis=127.0.0.1:{self.redis_port}"]
        super().__init__(program, directory, name, address, options)

    def connect(self) -> Client:
        """The first call waits until the node is ready. That takes 30 s if none of its peers is running."""
        if self.connection:
            return self.connection
        end = time.monotonic() + 2 * PATIENCE_S
        while (answer := self.http("GET", "/ready"))[0] != 200:
            if time.monotonic() > end:
                raise self.failed(f"does not become ready: {answer}")
            time.sleep(0.05)
        self.connection = Client(self.redis_port, PATIENCE_S)
        return self.connection

    def stop(self) -> None:
        """Shuts the node down cleanly, so that it hands its data over."""
        if status := self.terminate(PATIENCE_S):
            raise self.failed(f"exits with status {status} after SIGTERM")

    def run(self, database: int, commands: Sequence[Command]) -> list[Any]:
        """Pipelines commands and returns their replies. An error reply fails the check."""
        replies: list[Any] = []
        for first in range(0, len(commands), PIPELINE_LENGTH):
            batch = [("SELECT", database), *commands[first : first + PIPELINE_LENGTH]]
            self.connect().send(*batch)
            try:
                replies += [self.value(command, self.connect().read()) for command in batch][1:]
            except ConnectionError as error:
                raise self.disconnected(error) from None
        return replies

    def value(self, command: Command, reply: Reply) -> Any:
        try:
            return reply.value()
        except ErrorReply as error:
            if str(error).startswith("WRONGTYPE") and command[0] in ("GET", "HGETALL", "SMEMBERS"):
                # A peer's write has replaced the key since `keys` read its type. No model has this value.
                return [reply.content, reply.content]
            raise self.failed(f"answers {error} to {' '.join(map(text, command))}") from None

    def disconnected(self, error: ConnectionError) -> Exception:
        return self.failed(f"does not answer: {error}")

    def keys(self) -> Keys:
        """All keys of all databases. The result is consistent only while nothing changes."""
        found: Keys = {}
        for database in range(DATABASES):
            names, size = self.run(database, [("KEYS", "*"), ("DBSIZE",)])
            if size != len(names):
                found[f"{database} DBSIZE"] = [size, len(names)]
            kinds = [kind.decode() for kind in self.run(database, [("TYPE", name) for name in names])]
            values = self.run(database, [read_command(kind, name) for kind, name in zip(kinds, names, strict=True)])
            deadlines = self.run(database, [("EXPIRETIME", name) for name in names])
            for name, kind, value, deadline in zip(names, kinds, values, deadlines, strict=True):
                if kind == "zset":
                    ranking = list(zip(map(float, value[1::2]), value[::2], strict=True))
                    if ranking != sorted(ranking):
                        raise self.failed(f"returns {text(name)} out of order: {ranking}")
                if kind in ("hash", "zset"):
                    value = dict(zip(map(text, value[::2]), map(text, value[1::2]), strict=True))
                else:
                    value = dict.fromkeys(map(text, value), "") if kind == "set" else text(value or b"")
                found[f"{database} {text(name)}"] = [kind, value, deadline // DAY_S if deadline > 0 else None]
        return found

    def metric(self, name: str) -> int:
        return int(self.http("GET", "/metrics")[1].decode().partition(f"\nrumormill_{name} ")[2].split()[0])


class ForwardingService(RedisService):
    """A node in the default mode, whose client reconnects when the primary changes.

    The client resends all its commands, so at most one of them may write while a change is possible. A planned change
    answers every command that has run, and the model detects one that ran twice.
    """

    MODE_OPTIONS: Sequence[str] = []

    def run(self, database: int, commands: Sequence[Command]) -> list[Any]:
        end = time.monotonic() + PATIENCE_S
        while time.monotonic() < end:
            try:
                return super().run(database, commands)
            except ConnectionError:
                self.connection = None
                time.sleep(0.05)
        raise self.failed(f"does not reach a primary: {self.get('/members')}")

    def value(self, command: Command, reply: Reply) -> Any:
        if reply.kind == "-" and reply.content.startswith(b"LOADING"):
            raise ConnectionResetError
        return super().value(command, reply)

    def disconnected(self, error: ConnectionError) -> Exception:
        return error


def wait_for_voters(nodes: Sequence[RedisService]) -> None:
    """Waits until all nodes confirm the primary's writes."""
    end = time.monotonic() + PATIENCE_S
    while late := [node for node in nodes if len(node.get("/members")["redis_voters"]) < len(nodes)]:
        if time.monotonic() > end:
            raise late[0].failed(f"does not list all members as voters: {late[0].get('/members')}")
        time.sleep(0.05)


class Model:
    """The result of all acknowledged commands, applied in order as one Redis server would."""

    def __init__(self, keys: Keys | None = None):
        self.keys: Keys = keys or {}

    def write(self, node: RedisService, database: int, commands: Sequence[Command]) -> None:
        node.run(database, commands)
        for name, *arguments in commands:
            self.apply(database, str(name), [text(argument) for argument in arguments])

    def apply(self, database: int, name: str, arguments: list[str]) -> None:
        key = f"{database} {arguments[0]}" if arguments else ""
        match name, arguments[1:]:
            case "SET", [value]:
                self.keys[key] = ["string", value, None]
            case "SET", [value, "EXAT", deadline]:
                self.keys[key] = ["string", value, int(deadline) // DAY_S]
            case (("INCRBY" | "INCRBYFLOAT"), [delta]):
                entry = self.keys.setdefault(key, ["string", "0", None])
                entry[1] = add(entry[1], delta)
            case (("HINCRBY" | "HINCRBYFLOAT"), [field, delta]) | ("ZINCRBY", [delta, field]):
                fields = self.keys.setdefault(key, ["zset" if name == "ZINCRBY" else "hash", {}, None])[1]
                fields[field] = add(fields.get(field, "0"), delta)
            case "ZADD", pairs:
                self.keys.setdefault(key, ["zset", {}, None])[1].update(zip(pairs[1::2], pairs[::2], strict=True))
            case "HSET", pairs:
                self.keys.setdefault(key, ["hash", {}, None])[1].update(zip(pairs[::2], pairs[1::2], strict=True))
            case "SADD", members:
                self.keys.setdefault(key, ["set", {}, None])[1].update(dict.fromkeys(members, ""))
            case (("HDEL" | "SREM" | "ZREM"), [field]) if key in self.keys:
                self.keys[key][1].pop(field, None)
                if not self.keys[key][1]:
                    del self.keys[key]
            case "EXPIREAT", [deadline] if key in self.keys:
                self.keys[key][2] = int(deadline) // DAY_S
            case "PERSIST", [] if key in self.keys:
                self.keys[key][2] = None
            case "RENAME", [new]:
                self.keys[f"{database} {new}"] = self.keys.pop(key)
            case (("DEL" | "PEXPIRE"), _):  # PEXPIRE is used only for deadlines that pass before the next comparison.
                self.keys.pop(key, None)
            case "FLUSHDB", []:
                self.keys = {key: entry for key, entry in self.keys.items() if not key.startswith(f"{database} ")}
            case _:
                assert name in ("MULTI", "EXEC", "HDEL", "SREM", "ZREM", "EXPIREAT", "PERSIST"), f"unknown: {name}"

    def wait_for(self, nodes: Iterable[RedisService], when: str) -> None:
        end = time.monotonic() + PATIENCE_S
        for node in nodes:
            while (found := node.keys()) != self.keys:
                if time.monotonic() > end:
                    wrong = sorted(key for key in found | self.keys if found.get(key) != self.keys.get(key))
                    lines = [f"{key}: {found.get(key)!s:.300}, not {self.keys.get(key)!s:.300}" for key in wrong[:10]]
                    raise node.failed("\n".join([f"has {len(wrong)} wrong keys {when}:", *lines, "log:"]))
                time.sleep(0.2)
