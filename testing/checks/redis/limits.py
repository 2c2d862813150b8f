"""Compares long names and values, expiry within pipelines, and SCAN in scripts."""

from collections.abc import Iterator
from hashlib import sha1

from commands import Command
from replies import Connection

KIB, MIB = 1 << 10, 1 << 20
# Takes more than the two milliseconds that the keys below have to live.
SLOW = "for i = 1, 2e6 do end"
CLEAR = """for i = 1, ARGV[1] do redis.call('SET', 'page:new' .. i, 1) end
local cursor, deleted, longest = '0', 0, 0
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', 'page:*', 'COUNT', 100)
  cursor, longest = page[1], math.max(longest, #page[2])
  deleted = deleted + redis.call('DEL', 'none', unpack(page[2]))
until cursor == '0'
return {deleted, longest < 300}"""
SHIFT = "local t = {} for i = 1, ARGV[1] do t[i] = i end while #t > 1 do table.remove(t, 1) end return t"
STRINGS = "local s, t = ('x'):rep(2e6), {} for i = 1, 60 do t[i % ARGV[1]] = s .. i end return #t"


def command(*words: object) -> Command:
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]


def clock() -> Iterator[Command]:
    for read in ("GET k", "PTTL k", "SET k other NX", "KEYS *", "INCR k"):
        yield from (command("SET", "k", 1, "PX", 1), command("EVAL", SLOW, 0), command(*read.split()))
    yield command("EVAL", f"redis.call('SET', 'k', 1, 'PX', 1) {SLOW} return redis.call('GET', 'k')", 0)


def scans() -> Iterator[Command]:
    for stored, written in ((9000, 0), (500, 500), (1, 500)):
        yield command("MSET", "other", 1, *(word for at in range(stored) for word in (f"page:{at}", 1)))
        yield from (command("EVAL", CLEAR, 0, written), command("KEYS", "*"))


def sizes(excess: int) -> Iterator[Command]:
    """Sizes at round numbers that could be a limit, plus `excess` bytes."""
    name = b"n" * (16 * KIB + excess)
    for line in "GET _|SET _ 1|INCR _|HSET h _ 1|HGET h _|SADD s _|SPOP s|ZADD z 1 _|ZRANK z _|ZREM z _".split("|"):
        yield command(*(name if word == "_" else word for word in line.split()))
    yield command("KEYS", name[: KIB - 1 + excess] + b"*")
    yield from (command("CLIENT", "SETNAME", name[: 256 + excess]), command("CLIENT", "GETNAME"))
    yield from script_sizes(excess)


def slow_sizes(excess: int) -> Iterator[Command]:
    value = b"v" * MIB
    yield from (command("SADD", "many", *range(65_534 + excess)), command("SADD", "many", *range(-34_466, 0)))
    yield from (command("RENAME", "many", "renamed"), command("SCARD", "renamed"))
    yield command("MSET", *["large", value] * (39 + excess))
    yield from (command("MULTI"), *[command("SET", "large", value)] * (39 + excess), command("EXEC"))
    yield command("MGET", *["large"] * (63 + excess))


def removals() -> Iterator[Command]:
    """Each of these runs in steps, and leaves a few members at both ends."""
    count = 67_000
    names = [f"{at:05}" for at in range(count)]
    for step, removal in (
        (1, command("ZREMRANGEBYSCORE", "z", "(9", count - 10)),
        (1, command("ZREMRANGEBYRANK", "z", 10, -11)),
        (0, command("ZREMRANGEBYLEX", "z", "[00010", f"({count - 10}")),
        (1, command("ZREM", "z", "absent", *names[10:-10], names[10])),
    ):
        yield command("ZADD", "z", *(word for at, name in enumerate(names) for word in (at * step, name)))
        yield from (removal, command("ZRANGE", "z", 0, -1), command("DEL", "z"))


def script_sizes(excess: int) -> Iterator[Command]:
    yield command("EVAL", "return 1".ljust(64 * KIB + excess), 0)
    yield from (command("EVAL", SHIFT, 0, 1000 + 1500 * excess), command("EVAL", STRINGS, 0, 1 + 20 * excess))
    scripts = [f"return {at}".ljust(512).encode() for at in range(1024 + excess)]
    yield from (command("SCRIPT", "LOAD", script) for script in scripts)
    yield command("SCRIPT", "EXISTS", *(sha1(script).hexdigest() for script in scripts))


def messages(port: int, excess: int) -> list[object]:
    """Returns what a publisher and a subscriber receive. The subscriber reads only at the end."""
    channel, count = b"c" * (KIB + excess), 7 + 17 * excess
    names = [*(f"{at:0767}" for at in range(8000 + 400 * excess)), channel]
    patterns = [f"{at:062}*" for at in range(1024 + excess)]
    with Connection(port) as publisher, Connection(port) as subscriber:
        received: list[object] = []
        for subscription in (command("SUBSCRIBE", *names), command("PSUBSCRIBE", *patterns)):
            received += [subscriber.pipeline([subscription]), *(subscriber.read() for _ in subscription[2:])]
        publish = command("PUBLISH", channel, b"m" * (MIB + excess))
        received += publisher.pipeline([command("MULTI"), *[publish] * count, command("EXEC")])
        return [*received, *(subscriber.read() for _ in range(count))]


def compare_limits(redis_port: int, node_port: int, is_campaign: bool) -> list[str]:
    """Returns the differences."""
    differences = []
    with Connection(redis_port) as redis, Connection(node_port) as node:
        slow = (slow_sizes(0), slow_sizes(1), removals()) if is_campaign else (slow_sizes(1),)
        for commands in (clock(), scans(), sizes(0), sizes(1), *slow):
            sent = [command("FLUSHALL"), *commands]
            differences += [
                f"{[word[:30] for word in words[:4]]}: Redis {expected!r:.200}, rumormill {actual!r:.200}"
                for words, expected, actual in zip(sent, redis.pipeline(sent), node.pipeline(sent), strict=True)
                if expected != actual or expected.kind == "-"
            ]
    for excess in (0, 1):
        if messages(redis_port, excess) != messages(node_port, excess):
            differences.append(f"the published messages differ with an excess of {excess}")
    return differences
