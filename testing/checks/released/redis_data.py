"""Data directories with Redis keys.

Each such folder of `VERSION/data` has the directories of one cluster, and the file `keys` with what they store.
"""

import json
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import unquote_to_bytes

import data
from launcher import free_ports
from redis_nodes import Model, RedisService, noon
from resp import Command

BINARY = b"\x00\xff\xfe\r\n"
# A day in 2056, counted from 1970.
DAY = 31_500
BRIEF_MS = 4_000
# More than 1 MiB. It repeats, so that git stores a few kilobytes.
LARGE = BINARY * 250_000


def create(name: str | bytes) -> list[Command]:
    """One key of each type, whose names end in `name`."""
    suffix = name if isinstance(name, bytes) else name.encode()
    return [
        ("SET", b"string:" + suffix, "grüße ✓"),
        ("INCRBY", b"counter:" + suffix, 40),
        ("HSET", b"hash:" + suffix, "user", "ada", "old", 1, "", "", BINARY, BINARY),
        ("SADD", b"set:" + suffix, "monday", "old", "", 7, BINARY),
    ]


def each(command: str, name: str, *arguments: int) -> list[Command]:
    """A command for each of the keys that `create(name)` makes."""
    return [(command, key, *arguments) for _, key, *_ in create(name)]


def update(name: str, writer: str) -> list[Command]:
    return [
        ("INCRBY", f"counter:{name}", 2),
        ("HSET", f"hash:{name}", writer, "was here", "user", writer),
        ("HDEL", f"hash:{name}", "old"),
        ("SADD", f"set:{name}", writer),
        ("SREM", f"set:{name}", "old"),
    ]


def fill(model: Model, nodes: list[RedisService]) -> None:
    """Writes every type in several databases. The last node updates keys that the first has created."""
    first, last = nodes[0], nodes[-1]
    for database in [0, 1, 15]:
        model.write(first, database, [*create("plain"), *create(BINARY)])
    values: list[str | bytes] = ["", "42", "-0", '"json"', "\ufdd0bAAAA", "line\r\nbreak\x00", BINARY]
    model.write(first, 0, [("SET", f"value:{number}", value) for number, value in enumerate(values)])
    model.write(first, 0, [("SET", "", "empty key"), ("SET", "\ufdd0reserved", 1), ("INCRBY", "largest", 2**63 - 1)])
    model.write(first, 2, [("SET", "large", bytes(range(256)) * 300), ("SADD", "many", *range(300))])
    model.write(first, 3, [*create("flushed"), ("FLUSHDB",), *create("after the flush")])
    names = ["expiring", "renewed", "persisted", "deleted", "recreated", "replaced", "renamed"]
    model.write(first, 0, [command for name in names for command in create(name)])
    model.write(first, 0, [("SET", "lease", BINARY, "EXAT", noon(DAY)), ("SET", "digits", 40)])
    model.write(first, 0, [("MULTI",), ("INCRBY", "window", 1), ("EXPIREAT", "window", noon(DAY)), ("EXEC",)])
    model.write(first, 0, [*each("EXPIREAT", "expiring", noon(DAY)), *each("EXPIREAT", "renewed", noon(DAY))])
    model.wait_for(nodes, "after the first writes")

    model.write(last, 0, [*update("plain", last.name), *update("expiring", last.name)])
    model.write(
        last, 0, [("INCRBY", "digits", 2), ("INCRBY", "window", 1), *each("EXPIREAT", "renewed", noon(DAY + 1))]
    )
    model.write(last, 0, [*each("DEL", "deleted"), *each("DEL", "recreated"), *update("recreated", last.name)])
    model.write(last, 0, [("SET", key, "a string now") for _, key in each("SET", "replaced")])
    model.write(
        last, 0, [("RENAME", f"{kind}:renamed", f"{kind}:moved") for kind in ["string", "counter", "hash", "set"]]
    )
    # The first deadlines of these keys have long passed when a later version opens the directory.
    last.run(0, [("SET", "string:persisted", "grüße ✓", "PX", BRIEF_MS), *each("PEXPIRE", "persisted", BRIEF_MS)[1:]])
    model.write(last, 0, each("PERSIST", "persisted"))
    model.write(last, 0, [("SET", "session", BINARY)])
    last.run(0, [("SET", "session", BINARY, "PX", BRIEF_MS)])
    model.write(last, 0, [("EXPIREAT", "session", noon(DAY + 2))])
    model.wait_for(nodes, "after the updates")


def create_numbers(name: str) -> list[Command]:
    """A sorted set, a field counter and a decimal."""
    return [
        ("ZADD", f"zset:{name}", "1.5", "ada", "1.5", "tie", -2, "old", "inf", BINARY, "-inf", ""),
        ("HINCRBY", f"tally:{name}", "views", 40),
        ("INCRBYFLOAT", f"decimal:{name}", "0.1"),
    ]


def each_number(command: str, name: str, *arguments: int) -> list[Command]:
    return [(command, key, *arguments) for _, key, *_ in create_numbers(name)]


def update_numbers(name: str, writer: str) -> list[Command]:
    """These commands commute with those of other writers."""
    return [
        ("ZINCRBY", f"zset:{name}", "0.25", "ada"),
        ("ZADD", f"zset:{name}", 7, writer),
        ("ZREM", f"zset:{name}", "old"),
        ("HINCRBY", f"tally:{name}", "views", 2),
        ("HINCRBYFLOAT", f"tally:{name}", "price", "-0.1"),
        ("INCRBYFLOAT", f"decimal:{name}", "0.2"),
    ]


def fill_numbers(model: Model, nodes: list[RedisService]) -> None:
    """Like `fill`, for the types of `create_numbers`."""
    first, last = nodes[0], nodes[-1]
    for name in ["plain", "renewed", "deleted", "recreated", "reset", "removed"]:
        model.write(first, 0, create_numbers(name))
    model.write(first, 0, each_number("EXPIREAT", "renewed", noon(DAY)))
    model.write(first, 2, [("ZADD", "ranking", *(part for rank in range(300) for part in (rank % 7, f"m{rank}")))])
    model.wait_for(nodes, "after the first numbers")

    model.write(last, 0, [*each_number("DEL", "deleted"), *each_number("DEL", "recreated")])
    model.write(last, 0, each_number("EXPIREAT", "renewed", noon(DAY + 1)))
    model.write(last, 0, [("ZADD", "zset:reset", 9, "ada"), ("HSET", "tally:reset", "views", 9)])
    model.write(last, 0, [("SET", "decimal:reset", "9.5"), ("HSET", "tally:removed", "other", 1)])
    model.write(last, 0, [("ZREM", "zset:removed", "ada"), ("HDEL", "tally:removed", "views")])
    for name in ["plain", "renewed", "recreated", "reset", "removed"]:
        model.write(last, 0, update_numbers(name, last.name))
    model.wait_for(nodes, "after the numbers were updated")


@contextmanager
def new_cluster(program: Path, folder: Path | None, size: int) -> Iterator[list[RedisService]]:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(size)]
    with ExitStack() as stack:
        nodes = []
        for number, address in enumerate(addresses, 1):
            join = [f"--join=n1@{addresses[0]}"] if number > 1 else []
            nodes.append(stack.enter_context(RedisService(program, folder, f"n{number}", address, join)))
        for node in nodes:
            node.connect()
        yield nodes


def restarted(node: RedisService, *options: str) -> RedisService:
    return RedisService(node.program, node.directory, node.name, node.address, options)


def write_converged(program: Path, folder: Path) -> Model:
    """Two nodes with the same keys, of which some expire only after the nodes were killed."""
    model = Model()
    with new_cluster(program, folder, 2) as nodes:
        fill(model, nodes)
        fill_numbers(model, nodes)
        model.write(nodes[0], 0, [*create("brief"), *each("PEXPIRE", "brief", BRIEF_MS)])
    return model


def write_diverged(program: Path, folder: Path) -> Model:
    """Two nodes that each wrote while the other was down. The version that opens the directories has to merge them."""
    model = Model()
    with new_cluster(program, folder, 2) as nodes:
        names = ["shared", "deleted by n1", "deleted by n2", "renewed by n1", "logged out"]
        model.write(nodes[0], 0, [command for name in names for command in create(name)])
        model.write(nodes[0], 0, create_numbers("shared"))
        model.wait_for(nodes, "before they diverge")
        for node in nodes:
            node.stop()
    for stopped in nodes:
        with restarted(stopped) as node:
            model.write(node, 0, [*update("shared", node.name), *each("DEL", f"deleted by {node.name}")])
            model.write(node, 5, [*update("created twice", node.name), ("SET", "string", node.name)])
            model.write(node, 0, [*update_numbers("shared", node.name), *update_numbers("created twice", node.name)])
            if node.name == "n1":
                model.write(node, 0, [*each("EXPIREAT", "renewed by n1", noon(DAY)), *each("DEL", "logged out")])
            else:
                model.write(node, 0, each("EXPIREAT", "logged out", noon(DAY)))
    return model


def write_checkpoint(program: Path, folder: Path) -> Model:
    """One node whose log has been rewritten, and whose counters have parts from several starts."""
    model = Model()
    with new_cluster(program, folder, 1) as [node]:
        fill(model, [node])
        fill_numbers(model, [node])
        model.write(node, 4, [("SET", f"key:{number % 50}", f"{number:0200}") for number in range(8_000)])
    for start in range(3):
        with restarted(node) as again:
            model.write(again, 0, [*update("plain", f"start {start}"), *update_numbers("plain", f"start {start}")])
    return model


def write_large(program: Path, folder: Path) -> Model:
    """One node with a large string and a large field."""
    model = Model()
    with new_cluster(program, folder, 1) as [node]:
        model.write(node, 0, [*create_numbers("plain"), ("SET", "large", LARGE, "EXAT", noon(DAY))])
        model.write(node, 0, [("HSET", "files", "a", "small", "large", "text" * 400_000)])
    return model


def write_holes(program: Path, folder: Path) -> Model:
    """n2 has evicted expired keys that n1 has renewed. Only its holes distinguish them from deleted keys."""
    model = Model()
    with new_cluster(program, folder, 2) as [one, two]:
        writes = [write for name in ["renewed", "expired"] for write in [*create(name), *create_numbers(name)]]
        model.write(one, 0, writes)
        one.run(0, [("PEXPIRE", key, 5 * BRIEF_MS) for _, key, *_ in writes])
        if one.run(0, [("WAIT", 1, BRIEF_MS)]) != [1]:
            raise two.failed("has not received the deadlines")
        two.stop()
        model.write(one, 0, [*each("EXPIREAT", "renewed", noon(DAY)), *each_number("EXPIREAT", "renewed", noon(DAY))])
        model.keys = {key: entry for key, entry in model.keys.items() if key.endswith(":renewed")}
    with restarted(two, "--max-keys=200") as node:
        Model().wait_for([node], "after all have expired")
        for number in range(190):
            model.write(node, 1, [("SET", number, "filler")])
        node.stop()
    with tempfile.TemporaryDirectory(prefix="released-") as copy:
        shutil.copytree(folder, copy, dirs_exist_ok=True)
        with RedisService(program, Path(copy), two.name, two.address) as node:
            if not (holes := node.metric("holes")):
                raise node.failed("has no holes in its data directory")
            with RedisService(program, Path(copy), one.name, one.address):
                model.wait_for([node], "after n1 has returned")
                if not (restored := node.metric("restored_total")):
                    raise node.failed("has evicted none of the renewed keys")
    print(f"{folder.name}: n2 opens with {holes} holes, and n1 returns {restored} entries for them")
    return model


def write(folder: Path, programs: Path) -> None:
    writers = {"redis": write_converged, "redis-diverged": write_diverged, "redis-checkpoint": write_checkpoint}
    writers |= {"redis-large": write_large, "redis-holes": write_holes}
    for name, writer in writers.items():
        record(folder / name, writer(programs / "rumormill-net", folder / name))
        check(folder / name, programs)


def record(folder: Path, model: Model) -> None:
    lines = [json.dumps([key, *entry], sort_keys=True) + "\n" for key, entry in sorted(model.keys.items())]
    (folder / "keys").write_text("".join(lines))


def recorded(folder: Path) -> Model:
    return Model({key: entry for key, *entry in map(json.loads, (folder / "keys").read_text().splitlines())})


def change_every_key(model: Model, node: RedisService) -> None:
    """Updates each old key in a way that depends on its stored entries, and deletes every fifth."""
    for number, (name, (kind, value, day)) in enumerate(sorted(model.keys.items())):
        database, key = int(name.split()[0]), unquote_to_bytes(name.partition(" ")[2])
        commands: list[Command] = [("EXPIREAT", key, noon(DAY + 3)) if day is None else ("PERSIST", key)]
        if number % 5 == 4:
            commands = [("DEL", key)]
        elif kind == "zset":
            commands += [("ZINCRBY", key, "0.5", "ada"), ("ZREM", key, unquote_to_bytes(max(value)))]
        elif key.startswith(b"tally:"):
            commands += [("HINCRBY", key, "views", -1), ("HINCRBYFLOAT", key, "price", "0.7")]
        elif key.startswith(b"decimal:"):
            commands += [("INCRBYFLOAT", key, "0.7")]
        elif kind == "hash":
            commands += [("HSET", key, "new", "field"), ("HDEL", key, unquote_to_bytes(min(value)))]
        elif kind == "set":
            commands += [("SADD", key, "new"), ("SREM", key, unquote_to_bytes(min(value)))]
        elif value.isdecimal() and value == str(int(value)):
            commands += [("INCRBY", key, -1)]
        model.write(node, database, commands)


def check(folder: Path, programs: Path) -> None:
    """The nodes must serve the recorded keys, copy them to a new member, update them, and keep them over a restart."""
    model = recorded(folder)
    program = programs / "rumormill-net"
    with ExitStack() as stack:
        copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))) / "data"
        shutil.copytree(folder, copy)
        addresses = data.moved(copy, sorted(path.name for path in copy.iterdir() if path.is_dir()))
        nodes = [stack.enter_context(RedisService(program, copy, *member)) for member in addresses.items()]
        model.wait_for(nodes, "after the start")
        address, join = f"127.0.0.1:{free_ports(1)[0]}", f"--join=n1@{nodes[0].address}"
        nodes.append(stack.enter_context(RedisService(program, copy, "new", address, [join])))
        model.wait_for(nodes, "after a new member has joined")
        change_every_key(model, nodes[0])
        model.wait_for(nodes, "after every key was changed")
        for node in nodes:
            node.kill()
        model.wait_for([stack.enter_context(restarted(node)) for node in nodes], "after all nodes were killed")
