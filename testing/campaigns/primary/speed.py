"""The speed of three durable nodes with a majority, beside a Redis that has two replicas and waits for neither."""

import itertools
import re
import signal
import statistics
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from groups import HOSTS, PASSWORD, Group, Nodes, Sentinels, connect, heal, isolate, until

VALUE_BYTES = 100
KEYS = 1_000_000
VALUE = "x" * VALUE_BYTES
# The title, the clients, the depth of their pipelines, and the number of requests.
LOADS = [("50 clients", 50, 1, 30_000), ("50 clients, -P 16", 50, 16, 200_000), ("one client", 1, 1, 2_000)]
# One write of each family. redis-benchmark replaces __rand_int__ by one of 100,000 numbers.
WRITES = {
    "SET": ["SET", "key:__rand_int__", VALUE],
    "INCR": ["INCR", "counter:__rand_int__"],
    "HSET": ["HSET", "hash", "field:__rand_int__", VALUE],
    # Redis does not sync for a member that it already has, so nearly all are new.
    "SADD": ["SADD", "set", "__rand_int__:__rand_int__"],
    "ZADD": ["ZADD", "ranking", "__rand_int__", "member:__rand_int__"],
    "EVAL": ["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1", "script:__rand_int__", VALUE],
}
GET = ["GET", "key:__rand_int__"]


def command_rate(command: list[str], host: str, clients: int, depth: int, requests: int) -> float:
    options = f"-h {host} -a {PASSWORD} -r 100000 -c {clients} -P {depth} -n {requests} --csv"
    return float(subprocess.check_output(["redis-benchmark", *options.split(), *command], text=True).split('"')[-14])


def set_rate(host: str, clients: int, depth: int, requests: int) -> float:
    return command_rate(WRITES["SET"], host, clients, depth, requests)


def put_rate(host: str, clients: int, requests: int, body: Path) -> float:
    command = [*f"ab -q -k -c {clients} -n {requests} -u {body} -H".split(), f"Authorization: Bearer {PASSWORD}"]
    report = subprocess.check_output([*command, f"http://{host}:7118/keys/key"], text=True)
    assert "Non-2xx" not in report, report
    return float(re.findall(r"Requests per second: +(\S+)", report)[0])


def follower(group: Group) -> str:
    return next(host for host in HOSTS if host != group.primary())


def print_medians(rates: dict[str, list[float]]) -> None:
    for title, found in sorted(rates.items()):
        print(f"{title}: {statistics.median(found):,.0f}/s, from {min(found):,.0f} to {max(found):,.0f}")


def compare_writes(folder: Callable[[], Path], program: Path, runs: int) -> None:
    """Prints the median rates of each family of commands. The servers take turns, so that both meet the same state of
    the machine."""
    rates: dict[str, list[float]] = {}
    body = folder() / "body"
    body.write_text(VALUE)

    def measure(server: str, host: str, commands: dict[str, list[str]]) -> None:
        for (name, command), (title, *load) in itertools.product(commands.items(), LOADS):
            rates.setdefault(f"{title}: {name}: {server}", []).append(command_rate(command, host, *load))

    for _ in range(runs):
        with Nodes(folder(), program) as nodes:
            measure("the primary", nodes.primary(), WRITES | {"GET": GET})
            measure("a follower", follower(nodes), {"SET": WRITES["SET"]})
            for server, host in [("the primary", nodes.primary()), ("a follower", follower(nodes))]:
                for title, clients, _, requests in (load for load in LOADS if load[2] == 1):
                    rate = put_rate(host, clients, requests, body)
                    rates.setdefault(f"{title}: HTTP PUT: {server}", []).append(rate)
        with Sentinels(folder()) as servers:
            measure("Redis", servers.primary(), WRITES | {"GET": GET})
    print_medians(rates)


def get_rate(host: str, clients: int, depth: int, requests: int) -> float:
    return command_rate(GET, host, clients, depth, requests)


def mixed_rate(host: str) -> float:
    """45 clients read nine times as many keys as 5 others write, all at random among the same 100,000."""
    started = time.monotonic()
    with ThreadPoolExecutor() as pool:
        rates = [pool.submit(get_rate, host, 45, 1, 90_000), pool.submit(set_rate, host, 5, 1, 10_000)]
    for rate in rates:
        rate.result()
    return 100_000 / (time.monotonic() - started)


def http_get_rate(host: str) -> float:
    command = [*"ab -q -k -c 50 -n 30000 -H".split(), f"Authorization: Bearer {PASSWORD}"]
    report = subprocess.check_output([*command, f"http://{host}:7118/keys/key"], text=True)
    assert "Non-2xx" not in report, report
    return float(re.findall(r"Requests per second: +(\S+)", report)[0])


def compare_reads(folder: Callable[[], Path], programs: dict[str, Path], runs: int) -> None:
    """Prints the median rates of 50 clients. The programs take turns."""
    rates: dict[str, list[float]] = {}
    body = folder() / "body"
    body.write_text(VALUE)

    for _, (name, program) in itertools.product(range(runs), programs.items()):
        with Nodes(folder(), program) as nodes:
            primary, other = nodes.primary(), follower(nodes)
            set_rate(primary, 50, 16, 200_000)
            found = {
                "GET at the primary": get_rate(primary, 50, 1, 200_000),
                "GET at the primary, -P 16": get_rate(primary, 50, 16, 2_000_000),
                "nine GET to one SET at the primary": mixed_rate(primary),
                "HTTP PUT at the primary": put_rate(primary, 50, 20_000, body),
                "HTTP PUT at a follower": put_rate(other, 50, 20_000, body),
                "HTTP GET at the primary": http_get_rate(primary),
                "HTTP GET at a follower": http_get_rate(other),
            }
        for title, rate in found.items():
            rates.setdefault(f"{title}: {name}", []).append(rate)
    print_medians(rates)


def time_return(group: Group, is_back: Callable[[str], bool]) -> float:
    """Crashes a primary with a command that no other server has, and times its return after the failover."""
    old = group.primary()
    with connect(old).pipeline(transaction=False) as pipeline:
        for key in range(KEYS):
            pipeline.set(f"key:{key:016}", VALUE)
            if key % 1_000 == 999:
                pipeline.execute()
    until("all servers have the keys", lambda: connect(old).wait(2, 1_000) == 2)

    isolate(old)
    connection = connect(old).connection_pool.get_connection("SET")
    connection.send_command("SET", "late", 1)
    time.sleep(0.5)
    group.stop(old, signal.SIGKILL)
    until("the failover", lambda: group.locate() not in (None, old) and connect(group.primary()).set("after", 1))
    # The kernel retransmits what a killed process has sent, so an earlier repair would deliver the command.
    heal()

    started = time.monotonic()
    group.launch(old)
    until("the return", lambda: is_back(old))
    return time.monotonic() - started


def compare_returns(folder: Callable[[], Path], program: Path, runs: int) -> None:
    """Prints the seconds from the start of a former primary until it has its successor's data, and not its own."""

    def is_replica(host: str) -> bool:
        server = connect(host)
        return server.info("replication").get("master_link_status") == "up" and not server.exists("late")

    for _ in range(runs):
        with Nodes(folder(), program) as nodes:
            ours = time_return(nodes, lambda host: nodes.ctl(host, "ready").returncode == 0)
            assert not connect(nodes.primary()).exists("late")
        with Sentinels(folder()) as servers:
            theirs = time_return(servers, is_replica)
        print(f"a former primary with {KEYS:,} keys is back after {ours:.1f} s, and that of Redis after {theirs:.1f} s")
