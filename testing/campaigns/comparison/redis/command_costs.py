#!/usr/bin/env python3
"""Compares the CPU time of each command with that of Redis, on collections of 10 and of 100,000 members.

    cargo build --release -p rumormill-net
    testing/campaigns/comparison/redis/command_costs.py [COMMAND...]

Commands are pipelined to one diskless node. One that destroys its input is measured together with the command that
restores it. Needs Linux and redis-server. Exits with 1 if a ratio exceeds three.
"""

import argparse
import sys
import time
from pathlib import Path

from client import Client, Failure, encode
from servers import REDIS, RUMORMILL, Product, Server, run_server

ROOT = Path(__file__).resolve().parents[4]
RATIO_MAX = 3
MEASURED_NS = 20_000_000
IDLE_NS = 1_000_000
DEPTH_MAX = 1024
SHA = "63143b6f8007b98c53ca2149822777b3566f9241"
# The keys h, s, t, y and z are collections, of which s and t, and y and z, share half of their members.
SIZED = """HSET h m1 1|HMSET h m1 1|HSETNX h m1 1|HGET h m1|HMGET h m1 m2|HGETALL h|HKEYS h|HVALS h|HEXISTS h m1|HLEN h
|HDEL h m1;HSET h m1 1|HSCAN h 0|HSTRLEN h m1|HRANDFIELD h|HINCRBY h m2 1|HINCRBYFLOAT h m3 0.5
|SADD s m1|SREM s m1;SADD s m1|SMEMBERS s|SISMEMBER s m1|SMISMEMBER s m1 m2|SCARD s|SSCAN s 0|SRANDMEMBER s
|SMOVE s t m1;SMOVE t s m1|SUNION s t|SINTER s t|SDIFF s t|SINTERCARD 2 s t|SPOP t;SADD t #
|ZADD z 1 m1|ZREM z m1;ZADD z 1 m1|ZCARD z|ZSCORE z m1|ZMSCORE z m1 m2|ZRANK z m1|ZREVRANK z m1|ZCOUNT z 1 9
|ZLEXCOUNT y [m1 [m9|ZRANGE z 0 -1|ZREVRANGE z 0 -1|ZRANGEBYSCORE z 0 9|ZREVRANGEBYSCORE z 9 0
|ZRANGEBYLEX y [m1 + LIMIT 0 10|ZREVRANGEBYLEX y [m9 - LIMIT 0 10|ZSCAN z 0|ZRANDMEMBER z
|ZREMRANGEBYRANK z 0 0;ZADD z 0 m0|ZREMRANGEBYSCORE z 0 0;ZADD z 0 m0|ZREMRANGEBYLEX y [a [a;ZADD y 0 a
|ZPOPMIN z;ZADD z 0 m0|ZPOPMAX z;ZADD z 1e9 top|ZMPOP 1 z MIN;ZADD z 0 m0
|ZUNION 2 y z|ZINTER 2 y z|ZDIFF 2 y z|ZINTERCARD 2 y z|MEMORY USAGE z
|SUNIONSTORE d s t|SINTERSTORE d s t|SDIFFSTORE d s t|ZRANGESTORE d z 0 -1|ZUNIONSTORE d 2 y z|ZINTERSTORE d 2 y z
|ZDIFFSTORE d 2 y z|COPY z d REPLACE|ZINCRBY z 1 m1|RENAME s e;RENAME e s|RENAMENX s e;RENAMENX e s
|MOVE s 1;SELECT 1;MOVE s 0;SELECT 0"""
OTHERS = f"""SET k v|GET k|MGET k k|STRLEN k|SETEX k 900 v|PSETEX k 900000 v|SETNX k v|GETSET k v|MSET k v l v
|MSETNX k v|GETDEL k;SET k v|GETEX k EX 900|INCR n|DECR n|INCRBY n 2|DECRBY n 2|INCRBYFLOAT f 0.5|GETRANGE k 0 1
|SUBSTR k 0 1|APPEND k v;SET k v|SETRANGE k 1 v|DEL k;SET k v|UNLINK k;SET k v|EXISTS k|TYPE k|TOUCH k|RANDOMKEY|DBSIZE
|KEYS *|SCAN 0|PERSIST k|EXPIRE k 900|PEXPIRE k 900000|EXPIREAT k 4000000000|PEXPIREAT k 4000000000000|TTL k|PTTL k
|EXPIRETIME k|PEXPIRETIME k|PUBLISH c m|SPUBLISH c m|SUBSCRIBE c;UNSUBSCRIBE c|PSUBSCRIBE c;PUNSUBSCRIBE c
|SSUBSCRIBE c;SUNSUBSCRIBE c|PUBSUB NUMSUB c|MULTI;GET k;EXEC|MULTI;DISCARD|WATCH k;UNWATCH|AUTH default p|HELLO 2
|CLIENT ID|SELECT 0|PING|ECHO m|WAIT 0 0|RESET|INFO|CONFIG GET save|COMMAND COUNT|TIME|ROLE|SLOWLOG LEN|LATENCY LATEST
|MODULE LIST|SCRIPT LOAD return|EVAL return(redis.call('GET',KEYS[1])) 1 k|EVAL_RO return 0|EVALSHA {SHA} 0
|EVALSHA_RO {SHA} 0|FLUSHDB;SET k v|FLUSHALL;SET k v"""


def fill(server: Server, size: int) -> None:
    with Client(server.port) as client:
        for first in range(0, size, 1000):
            numbers = range(first, min(size, first + 1000))
            client.call("HSET", "h", *(word for at in numbers for word in (f"m{at}", "1")))
            client.call("SADD", "s", *(f"m{at}" for at in numbers))
            client.call("SADD", "t", *(f"m{at + size // 2}" for at in numbers))
            client.call("ZADD", "z", *(word for at in numbers for word in (str(at), f"m{at}")))
            client.call("ZADD", "y", *(word for at in numbers for word in ("0", f"m{at + size // 2}")))


def cpu_ns(server: Server) -> int:
    return int(Path(f"/proc/{server.process.pid}/schedstat").read_text().split()[0])


def cost_us(server: Server, case: str) -> float:
    """Deepens the pipeline until enough time has passed. The first call may build an index, and is not counted."""
    with Client(server.port) as client:

        def run(numbers: range) -> None:
            lines = (line.replace("#", f"x{at}") for at in numbers for line in case.split(";"))
            client.socket.sendall(b"".join(encode(*line.split()) for line in [*lines, "ECHO end"]))
            replies = bytearray()
            while not replies.endswith(b"\r\nend\r\n"):
                replies += (received := client.socket.recv(1 << 20))
                if not received or replies.startswith(b"-"):
                    raise Failure(f"{case}: {replies[:100]!r}")

        run(range(-1, 0))
        # Earlier cases may have left work in the background.
        start, calls = 0, 0
        while (now := cpu_ns(server)) - start > IDLE_NS:
            start = now
            time.sleep(0.02)
        start = now
        while (spent := cpu_ns(server) - start) < MEASURED_NS:
            run(range(calls, calls := calls + min(calls + 1, DEPTH_MAX)))
        return spent / calls / 1000


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commands", nargs="*", metavar="COMMAND")
    parser.add_argument("--bin", type=Path, default=ROOT / "target/release/rumormill-net")
    args = parser.parse_args()
    rumormill = Product(RUMORMILL, str(args.bin.resolve()), ("--redis-local-nx", "*"))
    ratios = []
    for size, cases in ((10, OTHERS), (10, SIZED), (100_000, SIZED)):
        with run_server(Product(REDIS, "redis-server")) as redis, run_server(rumormill) as node:
            fill(redis, size)
            fill(node, size)
            for case in map(str.strip, cases.split("|")):
                if not args.commands or case.split()[0] in args.commands:
                    theirs, ours = cost_us(redis, case), cost_us(node, case)
                    ratios.append(ours / theirs)
                    print(f"{ratios[-1]:9.1f} {ours:10.1f} µs {size:7} members: {case}", flush=True)
    print(f"{sum(ratio <= RATIO_MAX for ratio in ratios)} of {len(ratios)} are within {RATIO_MAX} times Redis")
    return int(any(ratio > RATIO_MAX for ratio in ratios))


if __name__ == "__main__":
    sys.exit(main())
