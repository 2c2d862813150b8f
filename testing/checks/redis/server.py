"""Compares WATCH, the commands of monitoring tools, and the command table with Redis."""

from replies import Connection
from resp import Reply

# Commands that this file covers instead of the random templates.
COVERED = {"WATCH"}

TRANSACTION = "MULTI | INCR n | EXEC"
WRITES = "SET k 1 | GET k | INCR k | SET other 1 | EXPIRE k 100 | RENAME k l | HSET k f v | HDEL k f | SADD k m | DEL k"
COMMANDS = f"""WATCH | WATCH k l | SET l 1 | UNWATCH | {TRANSACTION} | WATCH k | MULTI | WATCH k | UNWATCH | EXEC
    | WATCH k | SET k 1 | MULTI | DISCARD | {TRANSACTION} | WATCH k | SET k 2 | MULTI | GET | EXEC
    | WATCH k | FLUSHALL | {TRANSACTION} | WATCH k | FLUSHALL | {TRANSACTION} | MULTI | EXEC now | PING
    | ROLE | MODULE LIST | LATENCY LATEST | LATENCY HISTORY command | LATENCY RESET
    | SLOWLOG RESET | SLOWLOG GET 0 | SLOWLOG GET -2 | CONFIG GET SLOWLOG-MAX-LEN | CONFIG GET notify-keyspace-events
    | MEMORY USAGE none | MEMORY USAGE none SAMPLES 0 | MEMORY USAGE n SAMPLES -1 | MEMORY USAGE n x 1
    | CLIENT KILL 127.0.0.1:1 | CLIENT KILL ID 0 | CLIENT KILL ID 999999 | CLIENT KILL TYPE x | CLIENT KILL USER x
    | CLIENT KILL TYPE master SKIPME no | CLIENT KILL ID 1 SKIPME | CLIENT LIST TYPE replica | CLIENT LIST ID x
    | CLIENT LIST x | CLIENT NO-EVICT off | COMMAND INFO nosuch | COMMAND LIST FILTERBY PATTERN getse?
    | COMMAND GETKEYS MSET a 1 b 2 | COMMAND GETKEYS EVAL s 1 a b | COMMAND GETKEYS PING a | COMMAND GETKEYS no a"""


def layout(description: Reply) -> list[Reply]:
    """The name, the arity and the key positions from COMMAND INFO."""
    return [description.content[index] for index in (0, 1, 3, 4, 5)]


def compare_server(redis: Connection, node: Connection) -> tuple[int, list[str]]:
    """Returns the number of commands, and the differences."""
    watched = [f"WATCH k | {write} | {TRANSACTION}" for write in WRITES.split("|")]
    sent = [command.encode().split() for command in " | ".join(["FLUSHALL", *watched, COMMANDS]).split("|")]
    replies = zip(sent, redis.pipeline(sent), node.pipeline(sent), strict=True)
    differences = [
        f"command {index}, {command}: Redis {expected}, rumormill {actual}"
        for index, (command, expected, actual) in enumerate(replies)
        if expected != actual
    ]
    [ours], [theirs] = node.pipeline([[b"COMMAND"]]), redis.pipeline([[b"COMMAND"]])
    known = {description.content[0]: layout(description) for description in theirs.content}
    for actual_layout in map(layout, ours.content):
        # A standalone Redis has no SENTINEL.
        if (expected_layout := known.get(actual_layout[0], actual_layout)) != actual_layout:
            differences.append(f"COMMAND: Redis {expected_layout}, rumormill {actual_layout}")
    return len(sent), differences
