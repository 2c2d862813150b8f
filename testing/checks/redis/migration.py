"""Copies a real Redis to a node with `ctl import --from`, and compares every key."""

import subprocess
import sys

from commands import Command
from replies import Connection
from resp import Reply

PASSWORD = "p@ss/w:rd"
DATABASES = (b"0", b"15")
LARGE_ENTRIES = 5000
# The command that reads a whole key, by type.
READS = {
    b"string": [b"GET"],
    b"hash": [b"HSCAN", b"0"],
    b"set": [b"SSCAN", b"0"],
    b"zset": [b"ZRANGE", b"0", b"-1", b"WITHSCORES"],
}


def fill(redis: Connection) -> None:
    """Writes each type in each of Redis's encodings."""
    commands: list[Command] = [[b"FLUSHALL"]]
    for database in DATABASES:
        commands += [[b"SELECT", database], [b"SET", b"", b""], [b"SET", b"\xff\n", bytes(range(256)) * 2000]]
        commands += [[b"SET", b"session:%d" % at, b"%d" % at, b"EX", b"5000"] for at in range(1500)]
        for size in (3, LARGE_ENTRIES):
            for at in range(size):
                commands += [
                    [b"HSET", b"hash:%d" % size, b"\xfe%d" % at, b'"' * (at % 300)],
                    [b"SADD", b"set:%d" % size, b"member %d" % at],
                    [b"SADD", b"integers:%d" % size, b"%d" % at],
                    [b"ZADD", b"scores:%d" % size, b"%r" % (at / 7), b"\xfe%d" % at],
                ]
            commands.append([b"ZADD", b"scores:%d" % size, b"-inf", b"first", b"1e300", b"high", b"inf", b"last"])
            commands.append([b"EXPIRE", b"hash:%d" % size, b"5000"])
    # Without INFO, the import has to probe for the databases.
    commands.append([b"ACL", b"SETUSER", b"ada", b"on", b">" + PASSWORD.encode(), b"+@read", b"+select", b"~*"])
    if errors := [reply for reply in redis.pipeline(commands) if reply.kind == "-"]:
        sys.exit(f"migration: the setup failed: {errors[0]}")


def contents(server: Connection) -> dict[tuple[bytes, bytes], tuple[Reply, int]]:
    """Returns each key's value, and its TTL in thousands of seconds, which is -1 without one."""
    found = {}
    for database in DATABASES:
        _, keys = server.pipeline([[b"SELECT", database], [b"KEYS", b"*"]])
        for name in (key.content for key in keys.content):
            kind, ttl = server.pipeline([[b"TYPE", name], [b"TTL", name]])
            command, *arguments = READS[kind.content]
            [value] = server.run([[command, name, *arguments]])
            found[database, name] = value, (int(ttl.content) - 1) // 1000
    return found


def check(program: str, redis: Connection, redis_port: int, node: Connection, http_address: str) -> None:
    """Exits unless the node gets all keys but a list, which the import must name."""
    fill(redis)
    expected = contents(redis)
    redis.pipeline([[b"RPUSH", b"queue", b"job"]])
    for login in ("", f"ada:{PASSWORD}@"):
        node.pipeline([[b"FLUSHALL"]])
        url = f"redis://{login}127.0.0.1:{redis_port}"
        command = [program, "ctl", "--node", http_address, "import", "--from", url]
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        lines = [
            "warning: the source has keys that cannot be copied (lists: 1); job queues and other users of these types "
            "will not work",
            'not copied: "queue" in database 15: the type list is not supported',
            f"error: {len(expected)} keys were copied, but not the 1 listed above",
        ]
        if done.returncode != 3 or done.stderr.splitlines() != lines:
            sys.exit(f"migration: {url} exited with {done.returncode}: {done.stderr:.2000}")
        copied = contents(node)
        if different := [key for key in expected | copied if expected.get(key) != copied.get(key)]:
            sys.exit(f"migration: these keys differ: {different[:10]}")
    print(f"migration: all {len(expected)} keys of Redis arrived with their values and TTLs")
