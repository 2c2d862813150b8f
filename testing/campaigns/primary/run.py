#!/usr/bin/env python3
"""Tests --redis-primary with real processes and clients, and measures it beside Redis with Sentinel.

    testing/campaigns/primary/run.py [--program FILE] [--baseline FILE] [--runs N] [--seed N] [PART ...]

    restarts    twenty rolling restarts under a contended lock
    rotation    the primary keeps its role while the secret is rotated
    stalled     300 forwarded clients that read nothing
    clients     four client libraries follow a crash through the Sentinel port
    faults      locks, INCR and SADD in random faults, beside Redis with Sentinel and min-replicas-to-write 1
    histories   the requests of Redis and HTTP clients on all nodes are linearizable in those faults, by Porcupine
    failover    pauses and lost writes, beside Redis with Sentinel
    throughput  direct and forwarded clients, beside --baseline and Redis with WAIT 1 after each write
    writes      each family of commands and HTTP PUT, beside a Redis with two replicas and appendfsync always
    reads       GET and a mix with a tenth of writes, over Redis and HTTP, beside --baseline
    returns     how long a former primary with a million keys takes to drop a command, beside Redis

The last five need a release build and a quiet machine. Runs as root in a private network namespace, with:

    apt-get install nftables redis-server ruby-redis nodejs npm apache2-utils
    pip install redis
    cargo fetch --locked --manifest-path testing/campaigns/primary/checker/Cargo.toml
    npm install --prefix DIR ioredis redis && export NODE_PATH=DIR/node_modules
"""

import argparse
import contextlib
import itertools
import os
import secrets
import selectors
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "harness"))

from contention import History, inject
from groups import DATA_PORT, HOSTS, PASSWORD, UNAVAILABLE, Group, Nodes, Sentinels, connect, heal, isolate, until
from linearizable import Histories, over_http, over_redis
from speed import compare_reads, compare_returns, compare_writes

HERE = Path(__file__).resolve().parent
PARTITION_S = 15


def folder() -> Path:
    return Path(tempfile.mkdtemp(dir=os.environ["WORK"]))


@contextlib.contextmanager
def running(*steps: Callable[[], None]) -> Iterator[None]:
    """Repeats each step in a thread of its own, and raises its exception at the end."""
    done = threading.Event()

    def repeat(step: Callable[[], None]) -> None:
        while not done.wait(0.005):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        results = pool.map(repeat, steps)
        try:
            yield
        finally:
            done.set()
        list(results)


def longest_pause(times: list[float]) -> float:
    return max(later - earlier for earlier, later in itertools.pairwise(sorted(times)))


def missing(host: str, keys: list[str]) -> int:
    client = connect(host)
    return len(keys) - sum(client.exists(*keys[at : at + 1_000]) for at in range(0, len(keys), 1_000))


def restarts(options: argparse.Namespace) -> None:
    holders = threading.Lock()
    keys: list[str] = []
    times: list[float] = []

    def worker(first: int) -> Callable[[], None]:
        clients = itertools.cycle([connect(host) for host in HOSTS[first:] + HOSTS[:first]])

        def call(*command: str | int) -> Any:
            # An unanswered command has not run, so it is simply sent again. Each command goes to another node.
            [reply] = until("a reply", lambda: [next(clients).execute_command(*command)])
            times.append(time.monotonic())
            return reply

        def step() -> None:
            if call("SET", "lock", first, "NX"):
                assert holders.acquire(blocking=False), "the lock was granted twice"
                assert call("INCR", "grants") == len(keys) + 1, "an increment was lost or repeated"
                call("SET", f"key:{len(keys)}", 1)
                keys.append(f"key:{len(keys)}")
                holders.release()
                assert call("DEL", "lock") == 1, "the lock had disappeared"

        return step

    with Nodes(folder(), options.program) as nodes:
        changes = 0
        with running(*(worker(at % 3) for at in range(6))):
            for host in HOSTS * 20:
                granted = len(keys)
                until("the lock is granted again", lambda before=granted: len(keys) >= before + 5)  # type: ignore[misc]
                changes += nodes.primary() == host
                nodes.stop(host)
                nodes.start([host])
        assert missing(nodes.primary(), keys) == 0, "acknowledged writes were lost"
    print(f"restarts: 60 stops, {changes} of them of the primary; {len(keys)} grants, none twice; no write lost;")
    print(f"    longest pause {longest_pause(times):.2f} s")


def rotation(options: argparse.Namespace) -> None:
    with Nodes(folder(), options.program) as nodes:
        file, client = nodes.folder / "secret", connect(nodes.primary())
        old, new, identity = file.read_text(), secrets.token_hex(32) + "\n", client.client_id()
        for text in [old + new, new + old, new]:
            file.write_text(text)
            for host in HOSTS:
                nodes.processes[host][0].process.send_signal(signal.SIGHUP)
                time.sleep(3)
                until("all nodes reach the primary", nodes.is_settled)
        assert client.client_id() == identity, "the primary has closed its connections"
    print("rotation: the primary has kept its role")


def stalled(options: argparse.Namespace) -> None:
    def resident_mib(host: str) -> int:
        return nodes.processes[host][0].peak_bytes() >> 20

    def step() -> None:
        active.incr("active")
        assert active.wait(2, 10_000) == 2, "replication has stalled"
        times.append(time.monotonic())

    times: list[float] = []
    with Nodes(folder(), options.program) as nodes, contextlib.ExitStack() as sockets:
        primary = nodes.primary()
        entry = next(host for host in HOSTS if host != primary)
        active, log = connect(entry), nodes.folder / f"{entry}.log"
        active.set("value", "x" * 10_000)
        before, logged = [resident_mib(host) for host in (entry, primary)], len(log.read_text())
        with running(step):
            for _ in range(300):
                client = sockets.enter_context(socket.socket())
                # Otherwise the kernel would buffer megabytes for each client.
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1_000)
                client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
                client.connect((entry, DATA_PORT))
                client.sendall(f"AUTH {PASSWORD}\r\n".encode() + b"GET value\r\n" * 60)
            time.sleep(20)
            until("the stalled clients are gone", lambda: connect(entry).info()["connected_clients"] < 10)
        assert "disconnected" not in log.read_text()[logged:], "a gossip connection was closed"
        growth = [resident_mib(host) - mib for host, mib in zip((entry, primary), before, strict=True)]
    print(f"stalled: peak memory grew by {growth[0]} MiB on the entry node and by {growth[1]} MiB on the primary;")
    print(f"    another client of the entry node waited at most {longest_pause(times):.2f} s")
    assert growth[0] <= 64, "the entry node has buffered more than twice the tunnel's window"


def clients(options: argparse.Namespace) -> None:
    programs = {
        "redis-py": [sys.executable, HERE / "client.py"],
        "ioredis": ["node", HERE / "client.cjs", "ioredis"],
        "node-redis": ["node", HERE / "client.cjs", "redis"],
        "redis-rb": ["ruby", HERE / "client.rb"],
    }
    environment = {**os.environ, "PASSWORD": PASSWORD, "HOSTS": " ".join(HOSTS)}
    with Nodes(folder(), options.program) as nodes, contextlib.ExitStack() as stack:
        for name, command in programs.items():
            stack.callback(subprocess.Popen(list(map(str, command)), env={**environment, "KEY": name}).kill)
        for _ in range(3):
            primary = nodes.primary()
            until("all clients write", lambda at=primary: connect(at).exists(*programs) == 4)  # type: ignore[misc]
            nodes.stop(primary, signal.SIGKILL)
            successor = until("a successor", lambda old=primary: (it := nodes.locate()) != old and it)  # type: ignore[misc]
            connect(successor).delete(*programs)
            until("all clients follow", lambda at=successor: connect(at).exists(*programs) == 4)  # type: ignore[misc]
            nodes.start([primary])
    print(f"clients: {', '.join(programs)} have followed three crashes")


def disturb(group: Group, fault: str) -> tuple[float, int, int]:
    """Returns the longest pause of a Sentinel client, and its acknowledged and lost writes."""
    old, prefix = group.primary(), secrets.token_hex(4)
    client: Any = connect(old, timeout_s=1)
    keys: list[str] = []
    times: list[float] = []

    def step() -> None:
        nonlocal client
        try:
            client.set(f"{prefix}:{len(keys)}", 1)
            keys.append(f"{prefix}:{len(keys)}")
            times.append(time.monotonic())
        except UNAVAILABLE:
            client = connect(group.primary(), timeout_s=1)

    with running(step):
        time.sleep(1)
        if fault == "partition":
            isolate(old)
            time.sleep(PARTITION_S)
            heal()
        elif fault == "crash":
            group.stop(old, signal.SIGKILL)
        else:
            group.stop_planned(old)
        count = len(keys)
        until("writes resume", lambda: len(keys) > count + 100)
    group.start([] if fault == "partition" else [old])
    with contextlib.suppress(AssertionError):
        until("the writes have merged", lambda: missing(group.primary(), keys) == 0, 20)
    return longest_pause(times), len(keys), missing(group.primary(), keys)


def failover(options: argparse.Namespace) -> None:
    for group in [Nodes(folder(), options.program), Sentinels(folder())]:
        with group:
            for fault in ["crash", "planned stop", "partition"]:
                pauses, written, lost = zip(*(disturb(group, fault) for _ in range(options.runs)), strict=True)
                pause = f"pause {statistics.median(pauses):.2f} s ({min(pauses):.2f} to {max(pauses):.2f})"
                print(f"{group.title}, {fault}: {pause}; {sum(lost)} of {sum(written)} acknowledged writes lost")
                assert isinstance(group, Sentinels) or sum(lost) == 0, "acknowledged writes were lost"


def faults(options: argparse.Namespace) -> None:
    for group in [Nodes(folder(), options.program), Sentinels(folder(), "--min-replicas-to-write", "1")]:
        with group:
            history = History()
            with running(*map(history.client, HOSTS)):
                injected = inject(group, options.seed, 7 * options.runs)
            errors = history.errors(group)
        counts = ", ".join(f"{wrong} of {total} {kind}" for kind, (wrong, total) in errors.items())
        print(f"{group.title}, {injected.total()} faults with seed {options.seed}: {counts}")
        assert isinstance(group, Sentinels) or not any(wrong for wrong, _ in errors.values()), "writes were lost"


def histories(options: argparse.Namespace) -> None:
    recorded = Histories()
    with Nodes(folder(), options.program) as nodes:
        clients = [recorded.client(interface(host)) for host in HOSTS for interface in (over_redis, over_http)]
        with running(*clients):
            injected = inject(nodes, options.seed, 7 * options.runs)

    requests = [request for history in recorded.keys.values() for request in history]
    unanswered = sum(end is None for _, end, _ in requests)
    verdicts = recorded.check()
    print(f"histories, {injected.total()} faults with seed {options.seed}: {len(requests):,} requests,")
    print(f"    {unanswered} of them unanswered; keys by verdict: {dict(verdicts)}")
    assert set(verdicts) == {"Ok"}, "a history is not known to be linearizable"


def waiting_rate(host: str, clients: int, waits: bool) -> float:
    """Writes per second of clients that can send WAIT along with each SET, which redis-benchmark cannot."""
    request = b"SET key:%d xxx\r\n" + (b"WAIT 1 0\r\n" if waits else b"")
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        for _ in range(clients):
            client = stack.enter_context(socket.create_connection((host, DATA_PORT)))
            client.sendall(f"AUTH {PASSWORD}\r\n".encode())
            client.recv(100)
            client.sendall(request % 0)
            selector.register(client, selectors.EVENT_READ, client)
        count, started = 0, time.monotonic()
        while time.monotonic() < started + 2:
            for key, _ in selector.select(1):
                if (b":" if waits else b"+") in key.data.recv(100):
                    count += 1
                    key.data.sendall(request % (count % 10_000))
        return count / (time.monotonic() - started)


def throughput(options: argparse.Namespace) -> None:
    def measure(title: str, host: str) -> None:
        for test, (clients, depth) in itertools.product(["set", "get"], [(50, 1), (50, 16), (1, 1)]):
            command = f"redis-benchmark -h {host} -a {PASSWORD} -t {test} -c {clients} -P {depth} -r 10000 --csv"
            words = [*command.split(), "-n", str(1_000 * clients * min(depth, 4))]
            rows = [subprocess.check_output(words, text=True).splitlines()[-1].split('"') for _ in range(options.runs)]
            rate, median_ms = (statistics.median(float(row[at]) for row in rows) for at in (3, 9))
            print(f"{title}: {test.upper()}, {clients} clients, pipeline {depth}: {rate:,.0f}/s, {median_ms:.2f} ms")

    def compare(title: str, group: Group) -> None:
        for clients in [50, 1]:
            rates = [waiting_rate(group.primary(), clients, isinstance(group, Sentinels)) for _ in range(options.runs)]
            print(f"{title}: replicated SET, {clients} Python clients: {statistics.median(rates):,.0f}/s")

    with Nodes(folder(), options.program, "off", is_durable=False):
        measure("local reads", HOSTS[0])
    for is_durable, storage in [(False, "no disks"), (True, "disks")]:
        with Nodes(folder(), options.program, is_durable=is_durable) as nodes:
            measure(f"{storage}, direct", nodes.primary())
            measure(f"{storage}, forwarded", next(host for host in HOSTS if host != nodes.primary()))
            compare(f"{storage}, direct", nodes)
        if options.baseline:
            with Nodes(folder(), options.baseline.resolve(), is_durable=is_durable) as nodes:
                measure(f"{storage}, baseline", nodes.primary())
        with Sentinels(folder(), "--appendonly", "yes" if is_durable else "no") as servers:
            compare(f"{storage}, Redis with WAIT 1", servers)


def writes(options: argparse.Namespace) -> None:
    compare_writes(folder, options.program, options.runs)


def reads(options: argparse.Namespace) -> None:
    programs = {"this version": options.program}
    if options.baseline:
        programs["baseline"] = options.baseline.resolve()
    compare_reads(folder, programs, options.runs)


def returns(options: argparse.Namespace) -> None:
    compare_returns(folder, options.program, options.runs)


def main() -> int:
    all_parts = [restarts, rotation, stalled, clients, faults, histories, failover, throughput, writes, reads, returns]
    parts = {part.__name__: part for part in all_parts}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=list(parts), metavar="PART")
    parser.add_argument("--program", type=Path, default=HERE.parents[2] / "target/debug/rumormill-net")
    parser.add_argument("--runs", type=int, default=3, help="of each measurement")
    parser.add_argument("--baseline", type=Path, help="an earlier release, for the parts throughput and reads")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    options = parser.parse_args()
    options.program = options.program.resolve()
    if unknown := set(options.parts) - set(parts):
        parser.error(f"unknown parts: {', '.join(unknown)}")
    if os.getpid() != 1 or "WORK" not in os.environ:
        with tempfile.TemporaryDirectory() as work:
            unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
            code = subprocess.call([*unshare, sys.executable, "-uB", *sys.argv], env={**os.environ, "WORK": work})
            for log in sorted(Path(work).glob("*/*.log"), key=os.path.getmtime)[-3:] if code else []:
                print(f"{log.name}:\n{log.read_text()[-2_000:]}", file=sys.stderr)
            return code
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for name in options.parts:
        parts[name](options)
    return 0


if __name__ == "__main__":
    sys.exit(main())
