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
        | MSET key value key value | STRLEN key | MSETNX key value key value | GETRANGE key index index
        | SUBSTR key index index | APPEND key suffix | SETRANGE key index suffix""",
    "counters": "INCR key | INCR key | DECR key | INCRBY key number | DECRBY key number | INCRBYFLOAT key decimal",
    "keys": """DEL key | DEL key key | UNLINK key key | EXISTS key key | TYPE key | RENAME key key
        | KEYS pattern | DBSIZE | TOUCH key key | RENAMENX key key | COPY key key | COPY key key copy-option
        | COPY key key copy-option copy-option | MOVE key database""",
    "expiry": """EXPIRE key seconds | EXPIRE key seconds condition | PEXPIRE key millis condition
        | EXPIREAT key at-seconds condition | PEXPIREAT key at-millis | PEXPIREAT key at-millis condition condition
        | PERSIST key | TTL key | PTTL key | EXPIRETIME key | PEXPIRETIME key""",
    "hashes": """HSET key member value | HSET key member value member value | HMSET key member value
        | HSETNX key member value | HGET key member | HMGET key member member | HGETALL key | HDEL key member
        | HDEL key member member member | HEXISTS key member | HLEN key | HKEYS key | HVALS key | HSTRLEN key member
        | HINCRBY key member number | HINCRBY key member number | HINCRBYFLOAT key member decimal | HRANDFIELD key all
        | HRANDFIELD key all WITHVALUES""",
    "sets": """SADD key member | SADD key member member | SREM key member | SREM key member member member
        | SMEMBERS key | SISMEMBER key member | SMISMEMBER key member member | SCARD key | SMOVE key key member
        | SRANDMEMBER key all | SPOP key all | SUNION key key | SINTER key key | SDIFF key key | SUNIONSTORE key key key
        | SINTERSTORE key key key | SDIFFSTORE key key key | SINTERCARD two key key
        | SINTERCARD two key key limit-option""",
    "sorted sets": """ZADD key score member | ZADD key score member score member score member
        | ZADD key zadd-option score member | ZADD key zadd-option zadd-option score member
        | ZADD key zadd-option score member score member | ZINCRBY key score member | ZINCRBY key score member
        | ZREM key member member | ZCARD key | ZSCORE key member | ZMSCORE key member member | ZRANK key member
        | ZREVRANK key member | ZCOUNT key bound bound | ZRANGE key index index | ZRANGE key index index range-option
        | ZRANGE key bound bound BYSCORE range-option | ZRANGE key bound bound range-option BYSCORE range-option
        | ZREVRANGE key index index range-option | ZRANGEBYSCORE key bound bound
        | ZRANGEBYSCORE key bound bound range-option | ZREVRANGEBYSCORE key bound bound range-option range-option
        | ZRANGESTORE key key index index | ZRANGESTORE key key bound bound BYSCORE range-option
        | ZREMRANGEBYRANK key index index | ZREMRANGEBYSCORE key bound bound | ZPOPMIN key | ZPOPMAX key
        | ZPOPMIN key index | ZPOPMAX key index | ZMPOP two key key end-option
        | ZMPOP two key key end-option COUNT index
        | ZRANDMEMBER key all | ZRANDMEMBER key all WITHSCORES | ZUNION two key key union-option union-option
        | ZINTER two key key union-option union-option | ZDIFF two key key | ZDIFF two key key union-option
        | ZUNIONSTORE key two key key | ZUNIONSTORE key two key key union-option
        | ZINTERSTORE key two key key union-option | ZDIFFSTORE key two key key | ZINTERCARD two key key
        | ZINTERCARD two key key limit-option""",
    # Ranges of names are defined only if all scores are equal, so they have a key of their own.
    "names": """ZADD NAMES 0 member 0 member | ZLEXCOUNT NAMES name name | ZRANGEBYLEX NAMES name name
        | ZREVRANGEBYLEX NAMES name name range-option | ZRANGE NAMES name name BYLEX range-option
        | ZRANGESTORE key NAMES name name BYLEX | ZREMRANGEBYLEX NAMES name name""",
    "connection": "SELECT database | PING | ECHO value",
}
# Each is repeated until its cursor is 0.
SCANS = """SCAN 0 COUNT 2 | SCAN 0 MATCH pattern | SCAN 0 TYPE HASH | SCAN 0 TYPE ZSET | SSCAN key 0 MATCH pattern
    | HSCAN key 0 COUNT 2 | ZSCAN key 0 MATCH pattern"""
# Each is sent to a database whose only key is a collection of one member, so that its reply is not random.
ONLY_CHOICES = """RANDOMKEY | SRANDMEMBER ONE | SRANDMEMBER ONE index | SPOP ONE | SPOP ONE index | HRANDFIELD ONE
    | HRANDFIELD ONE index WITHVALUES | ZRANDMEMBER ONE | ZRANDMEMBER ONE index | ZRANDMEMBER ONE index WITHSCORES"""
RANDOM_WITHOUT_COUNT = (b"SPOP", b"SRANDMEMBER", b"HRANDFIELD", b"ZRANDMEMBER")
ONLY_MEMBERS = "SADD ONE member | HSET ONE member value | ZADD ONE score member"
RARE = "FLUSHDB | FLUSHALL | EXEC | DISCARD | NOSUCH"
# Each makes a key expire within EXPIRY_PAUSE_S, and one of AFTER_EXPIRY follows.
EXPIRIES = "PEXPIRE key 3 | SET key 5 PX 3 | SET key 5 PXAT 1"
AFTER_EXPIRY = "INCR key | SADD key member | HSET key member value | GET key | PERSIST key"
EXPIRY_PAUSE_S = 0.008
# These compare the whole state at the end of a run.
FINAL_READS = "GET key | HGETALL key | SMEMBERS key | ZRANGE key 0 -1 WITHSCORES | PEXPIRETIME key"

# U+FDD0 starts the node's reserved keys and values.
KEYS = [b"a", b"b", b"c:1", b"c:2", b"", b"\xff\x00\r\n", "\ufdd0c".encode()]
NUMBERS = [b"%d" % number for number in (0, 0, 1, -1, 7, 100, 2**63 - 1, -(2**63))]
NOT_NUMBERS = [b"", b"abc", b"007", b"+1", b"-0", b" 1", b"1\n", b"1.5", b"%d" % 2**63]
SCORES = b"0 1 1 2 -1 1.5 0.1 0.2 -1e-7 1e19 1700000000123.456 inf -inf".split()
VALUES = {
    "value": NUMBERS * 2 + NOT_NUMBERS + [b"\x00\xff\r\n", "ä".encode(), "\ufdd0x30sv".encode(), b"\x01v" * 40_000],
    "member": [b"x", b"y", b"1", b"", b"\x80\x00", "\ufdd0".encode()],
    "number": NUMBERS * 4 + NOT_NUMBERS,
    "pattern": [b"*", b"c:*", b"?", b"[ab]", b"[^a]", b"*1", b"x"],
    "index": [b"%d" % index for index in (0, 0, 0, 1, 1, 2, 5, 40, -1, -1, -1, -2, -9)] + [b"x"],
    "suffix": [b"", b"x", b"\x00\xff"],
    # Sums of these are exact in binary too.
    "decimal": [b"0.5", b"-0.25", b"1", b"1.5e1", b"-3.0", b"+.125"] * 2 + [b"", b"abc", b" 1", b"nan", b"inf"],
    "score": SCORES * 3 + [b"", b"abc", b" 1", b"nan", b"1e999"],
    "bound": [b"-inf", b"+inf"] * 8 + SCORES + [b"(" + score for score in SCORES] + [b"", b"(", b"abc", b"nan"],
    "name": [b"-", b"+", b"[x", b"(x", b"[1", b"(1", b"[", b"(", b"[\x80", b"(m2", b"[m35"] * 2 + [b"x", b"", b"+x"],
    # Counts that choose no member or all.
    "all": [b"1000"] * 5 + [b"0", b"x", b"%d" % -(2**63)],
    "two": [b"2"] * 20 + [b"0", b"1", b"3", b"-1", b"x"],
    "database": [b"0"] * 6 + [b"1", b"16", b"x"],
}
WITH_LIMITS = ("value", "number")
DEADLINES = "EX seconds | PX millis | EXAT at-seconds | PXAT at-millis"
OPTIONS = {
    "set-option": f"NX | Xx | GET | KEEPTTL | BAD | {DEADLINES}",
    "getex-option": f"PERSIST | {DEADLINES}",
    "copy-option": "REPLACE | REPLACE | DB database | BAD",
    "zadd-option": "NX | XX | GT | lT | CH | INCR",
    "range-option": "WITHSCORES | REV | LIMIT index index | " * 3 + "BYSCORE | BAD",
    "union-option": "WITHSCORES | WEIGHTS score score | " * 3 + "AGGREGATE MIN | AGGREGATE MAX | AGGREGATE SUM | BAD",
    "limit-option": "LIMIT index | LIMIT index | BAD",
    "end-option": "MIN | MAX | " * 3 + "BAD",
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
    return {
        template.split()[0]
        for group in (*TEMPLATES.values(), SCANS, ONLY_CHOICES, RARE)
        for template in alternatives(group)
    }


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.keys = self.random.sample(KEYS, self.random.randint(1, len(KEYS)))
        # With fewer types, fewer commands meet a key of another type.
        omitted = self.random.sample(["strings", "counters", "hashes", "sets", "sorted sets"], self.random.randrange(5))
        self.ordinary = " | ".join(group for name, group in TEMPLATES.items() if name not in omitted)
        # Redis rounds a decimal to 64 binary digits, so a run has either decimals or very large integers.
        self.values = VALUES
        if self.random.random() < 0.5:
            self.values = VALUES | {
                name: [it for it in VALUES[name] if len(it) not in (19, 20)] for name in WITH_LIMITS
            }
        else:
            self.ordinary = " | ".join(it for it in alternatives(self.ordinary) if "decimal" not in it)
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
                command.append(self.random.choice(self.values[word]) if word.islower() else word.encode())
        return command

    def command(self) -> Command:
        """Returns an ordinary command, occasionally without its last argument."""
        command = self.expand(self.ordinary)
        is_cut = len(command) > 1 and command[0] not in RANDOM_WITHOUT_COUNT and self.random.random() < 0.02
        return command[:-1] if is_cut else command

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

    def large_sorted_set(self) -> list[Step]:
        """Adds enough members that the node builds an index."""
        key = self.random.choice([*self.keys, b"NAMES"])
        scores = [b"0"] if key == b"NAMES" else SCORES
        pairs = [word for at in range(60) for word in (self.random.choice(scores), b"m%d" % at)]
        return [Step([[b"ZADD", key, *pairs]])]

    def only_choice(self) -> list[Step]:
        setup = [[b"SELECT", b"2"], [b"FLUSHDB"], self.expand(ONLY_MEMBERS)]
        return [Step([*setup, *(self.expand(ONLY_CHOICES) for _ in range(6)), [b"SELECT", b"0"]])]

    def steps(self, count: int) -> list[Step]:
        weights: dict[Callable[[], list[Step]], float] = {
            self.pipeline: 89,
            self.transaction: 6,
            self.expiry: 1.5,
            self.large_sorted_set: 1.5,
            self.only_choice: 1,
            lambda: [Step([self.expand(SCANS)])]: 2.5,
            lambda: [Step([self.expand(RARE)])]: 1,
        }
        kinds = self.random.choices(list(weights), list(weights.values()), k=count)
        reads = [self.expand(read, key) for key in KEYS for read in alternatives(FINAL_READS)]
        return [step for kind in kinds for step in kind()] + [Step(reads)]
