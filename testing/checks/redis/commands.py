"""Generates random Redis commands from templates.

To cover a new command, add a template to TEMPLATES. If Redis leaves the order of its reply undefined, also add it to
ITEM_WIDTHS in replies.py.
"""

import functools
import random
from collections.abc import Callable
from dataclasses import dataclass

Command = list[bytes]

# Absolute deadlines lie beyond this Unix time, and relative ones before it.
FAR_FUTURE_S = 10**11

# A lower-case word is a placeholder from VALUES, OPTIONS or TIMES. A repeated template is chosen more often.
TEMPLATES = {
    "strings": """GET key | GET key | SET key value | SET key value set-option | SET key value set-option
        | SET key value set-option set-option | SET key 0 NX EX seconds | SETEX key seconds value
        | PSETEX key millis value | SETNX key value | GETSET key value | GETDEL key | GETEX key
        | GETEX key getex-option | GETEX key getex-option getex-option | MGET key key key
        | MSET key value key value | STRLEN key""",
    "counters": "INCR key | INCR key | DECR key | INCRBY key number | DECRBY key number",
    "keys": """DEL key | DEL key key | UNLINK key key | EXISTS key key | TYPE key | RENAME key key
        | KEYS pattern | DBSIZE""",
    "expiry": """EXPIRE key seconds | EXPIRE key seconds condition | PEXPIRE key millis condition
        | EXPIREAT key at-seconds condition | PEXPIREAT key at-millis | PEXPIREAT key at-millis condition condition
        | PERSIST key | TTL key | PTTL key | EXPIRETIME key | PEXPIRETIME key""",
    "hashes": """HSET key member value | HSET key member value member value | HMSET key member value
        | HSETNX key member value | HGET key member | HMGET key member member | HGETALL key | HDEL key member
        | HDEL key member member member | HEXISTS key member | HLEN key | HKEYS key | HVALS key""",
    "sets": """SADD key member | SADD key member member | SREM key member | SREM key member member member
        | SMEMBERS key | SISMEMBER key member | SMISMEMBER key member member | SCARD key""",
    "connection": "SELECT database | PING | ECHO value",
}
# Each is repeated until its cursor is 0.
SCANS = "SCAN 0 COUNT 2 | SCAN 0 MATCH pattern | SCAN 0 TYPE HASH | SSCAN key 0 MATCH pattern | HSCAN key 0 COUNT 2"
RARE = "FLUSHDB | FLUSHALL | EXEC | DISCARD | NOSUCH"
# Each makes a key expire within EXPIRY_PAUSE_S, and one of AFTER_EXPIRY follows.
EXPIRIES = "PEXPIRE key 3 | SET key 5 PX 3 | SET key 5 PXAT 1"
AFTER_EXPIRY = "INCR key | SADD key member | HSET key member value | GET key | PERSIST key"
EXPIRY_PAUSE_S = 0.008
# These compare the whole state at the end of a run.
FINAL_READS = "GET key | HGETALL key | SMEMBERS key | PEXPIRETIME key"

# U+FDD0 starts the node's reserved keys and values.
KEYS = [b"a", b"b", b"c:1", b"c:2", b"", b"\xff\x00\r\n", "\ufdd0c".encode()]
NUMBERS = [b"%d" % number for number in (0, 0, 1, -1, 7, 100, 2**63 - 1, -(2**63))]
NOT_NUMBERS = [b"", b"abc", b"007", b"+1", b"-0", b" 1", b"1\n", b"1.5", b"%d" % 2**63]
VALUES = {
    "value": NUMBERS * 2 + NOT_NUMBERS + [b"\x00\xff\r\n", "ä".encode(), "\ufdd0x30sv".encode(), b"\x01v" * 40_000],
    "member": [b"x", b"y", b"1", b"", b"\x80\x00", "\ufdd0".encode()],
    "number": NUMBERS * 4 + NOT_NUMBERS,
    "pattern": [b"*", b"c:*", b"?", b"[ab]", b"[^a]", b"*1", b"x"],
    "database": [b"0"] * 6 + [b"1", b"16", b"x"],
}
DEADLINES = "EX seconds | PX millis | EXAT at-seconds | PXAT at-millis"
OPTIONS = {
    "set-option": f"NX | Xx | GET | KEEPTTL | BAD | {DEADLINES}",
    "getex-option": f"PERSIST | {DEADLINES}",
    "condition": "NX | XX | GT | Lt | " * 3 + "BAD",
}
# The units per second, and whether the time is absolute.
TIMES = {"seconds": (1, False), "millis": (1000, False), "at-seconds": (1, True), "at-millis": (1000, True)}


@dataclass(frozen=True)
class Step:
    """Commands that are sent in one write, and the pause after their replies."""

    commands: list[Command]
    pause_s: float = 0


@functools.cache
def alternatives(templates: str) -> list[str]:
    return [template.strip() for template in templates.split("|")]


def covered_commands() -> set[str]:
    return {template.split()[0] for group in (*TEMPLATES.values(), SCANS, RARE) for template in alternatives(group)}


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.keys = self.random.sample(KEYS, self.random.randint(1, len(KEYS)))
        self.ordinary = " | ".join(TEMPLATES.values())
        self.used_ttls_s: set[int] = set()

    def time(self, units: int, is_absolute: bool) -> bytes:
        if self.random.random() < 0.12:
            return self.random.choice([b"0", b"-1", b"abc", b"%d" % (2**63 - 1) if units == 1 else b"1.5"])
        if is_absolute:
            return b"%d" % ((FAR_FUTURE_S + self.random.randrange(4)) * units + self.random.randrange(units))
        # TTLs are long and far apart, so that no reply depends on the speed of the machine.
        while (ttl_s := self.random.randrange(1, 10**6) * 1000) in self.used_ttls_s:
            pass
        self.used_ttls_s.add(ttl_s)
        return b"%d" % (ttl_s * units)

    def expand(self, templates: str, key: bytes | None = None) -> Command:
        """Chooses one of the templates and fills in its placeholders."""
        command = []
        for word in self.random.choice(alternatives(templates)).split():
            if word == "key":
                command.append(self.random.choice(self.keys) if key is None else key)
            elif word in OPTIONS:
                command += self.expand(OPTIONS[word])
            elif word in TIMES:
                command.append(self.time(*TIMES[word]))
            else:
                command.append(self.random.choice(VALUES[word]) if word.islower() else word.encode())
        return command

    def command(self) -> Command:
        """Returns an ordinary command, occasionally without its last argument."""
        command = self.expand(self.ordinary)
        return command[:-1] if len(command) > 1 and self.random.random() < 0.02 else command

    def pipeline(self) -> list[Step]:
        return [Step([self.command() for _ in range(self.random.choice([1, 1, 1, 8]))])]

    def transaction(self) -> list[Step]:
        body = [
            self.command() if self.random.random() < 0.96 else self.expand("MULTI | NOSUCH")
            for _ in range(self.random.randrange(6))
        ]
        return [Step([[b"MULTI"], *body, [b"EXEC" if self.random.random() < 0.9 else b"DISCARD"]])]

    def expiry(self) -> list[Step]:
        key = self.random.choice(self.keys)
        return [
            Step([self.expand(EXPIRIES, key)], EXPIRY_PAUSE_S),
            Step([self.expand(AFTER_EXPIRY, key), [b"TTL", key]]),
        ]

    def steps(self, count: int) -> list[Step]:
        weights: dict[Callable[[], list[Step]], float] = {
            self.pipeline: 89,
            self.transaction: 6,
            self.expiry: 1.5,
            lambda: [Step([self.expand(SCANS)])]: 2.5,
            lambda: [Step([self.expand(RARE)])]: 1,
        }
        kinds = self.random.choices(list(weights), list(weights.values()), k=count)
        reads = [self.expand(read, key) for key in KEYS for read in alternatives(FINAL_READS)]
        return [step for kind in kinds for step in kind()] + [Step(reads)]
