"""Starts the programs under test, waits for them, and reads their resource usage.

`Process` runs any program, and `Service` runs `rumormill-net`. `run_server` starts rumormill, Redis or Valkey behind
one interface, for the scripts that compare them.
"""

import contextlib
import http.client
import itertools
import os
import random
import re
import secrets
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from resp import TIMEOUT_S, Client, ErrorReply

RUMORMILL, REDIS, VALKEY = "rumormill", "Redis", "Valkey"
POLL_INTERVAL_S = 0.01
SECRET = "a secret that only these checks use"
# A node with these variables executes its own clients' commands, and may be alone. Options override variables.
LOCAL_MODE = {"RUMORMILL_REDIS_PRIMARY": "off", "RUMORMILL_EXPECT_MEMBERS": "1"}
# Below the ports that the system assigns, so that no connection takes one while its node starts or restarts.
PORTS = range(23_000, 32_000)
NEXT_PORT = itertools.count(random.randrange(len(PORTS)))
RESERVATIONS: list[socket.socket] = []
# Numbers of equal length keep the size of gossip the same in all measurements.
NEXT_SERVER = itertools.count(10_000)

Arguments = Sequence[str | Path]


class Failure(Exception):
    """A check or a measurement cannot continue."""


def free_ports(count: int) -> list[int]:
    """Reserves loopback ports for TCP or UDP until this process exits.

    A bound TCP socket keeps each number from all other checks and runs. It does not listen, so Linux lets a node bind
    the port with SO_REUSEADDR. UDP ports are only looked up: a child that another thread is starting would inherit a
    probing socket, and could still have it when the node binds.
    """
    tables = [table.read_text().splitlines()[1:] for table in Path("/proc/net").glob("udp*")]
    used_for_udp = {int(line.split()[1].rpartition(":")[2], 16) for table in tables for line in table}
    ports: list[int] = []
    for _ in PORTS:
        if len(ports) == count:
            return ports
        port = PORTS[next(NEXT_PORT) % len(PORTS)]
        if port in used_for_udp:
            continue
        reservation = socket.socket()
        try:
            reservation.bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
            continue
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        RESERVATIONS.append(reservation)
        ports.append(port)
    raise Failure(f"loopback has no free port in {PORTS}")


class Process:
    """A program that starts immediately, and is killed at the end of a `with`.

    It gets `SECRET` and `variables`, but none of the caller's `RUMORMILL_` variables. Its stdout and stderr are
    appended to the file `log`, if there is one. All other keywords are those of `subprocess.Popen`.
    """

    def __init__(
        self,
        name: str,
        command: Arguments,
        variables: Mapping[str, str] | None = None,
        log: str | Path | None = None,
        **popen: Any,
    ) -> None:
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("RUMORMILL_")}
        self.name, self.command, self.log_path = name, command, log
        self.popen = {"env": {**inherited, "RUMORMILL_SECRET": SECRET, **(variables or {})}, **popen}
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Also starts the program again after it has exited."""
        with open(self.log_path, "a") if self.log_path else contextlib.nullcontext() as log:
            self.process: Any = subprocess.Popen(self.command, **{"stdout": log, "stderr": log, **self.popen})
        self.started = time.monotonic()

    def kill(self) -> None:
        """As in a power cut, the program has no time to write anything."""
        self.process.kill()
        self.process.wait()

    def terminate(self, timeout_s: float = TIMEOUT_S) -> int:
        """Shuts the program down cleanly, and returns its exit status."""
        self.process.terminate()
        return int(self.process.wait(timeout_s))

    def wait_until(self, goal: str, holds: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
        """Polls a condition. Raises `Failure` after the timeout, or as soon as the program exits."""
        deadline = time.monotonic() + timeout_s
        while not holds():
            if (status := self.process.poll()) is not None:
                raise Failure(f"{self.name} exited with status {status} while waiting for {goal}")
            if time.monotonic() > deadline:
                raise Failure(f"{self.name} timed out after {timeout_s} s while waiting for {goal}")
            time.sleep(POLL_INTERVAL_S)

    def cpu_seconds(self) -> float:
        """Returns user and system time, including that of exited children, which write Redis's snapshots."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def peak_bytes(self) -> int:
        return 1024 * int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[0])


class Service(Process):
    """`rumormill-net`, which is diskless unless its options name a data directory.

    `address` is for peers, and `http_address` for clients. `prefix` is a tool that runs the program, with its options.
    """

    def __init__(
        self,
        program: str | Path,
        name: str,
        address: str,
        http_address: str,
        options: Arguments = (),
        variables: Mapping[str, str] | None = None,
        prefix: Arguments = (),
        **keywords: Any,
    ) -> None:
        self.address, self.http_address = address, http_address
        command = [*prefix, program, "--name", name, "--listen", address, "--http", http_address, *options]
        super().__init__(name, command, {"RUMORMILL_DATA_DIR": "off", **(variables or {})}, **keywords)

    def http(
        self, method: str, path: str, body: str | bytes | None = None, timeout_s: float = TIMEOUT_S
    ) -> tuple[int | None, bytes]:
        """Returns the status and the body of the response. Without a response, it returns None and the reason."""
        with contextlib.closing(http.client.HTTPConnection(self.http_address, timeout=timeout_s)) as connection:
            try:
                connection.request(method, path, body)
                response = connection.getresponse()
                return response.status, response.read()
            except (OSError, http.client.HTTPException) as error:
                return None, str(error).encode()

    def request(self, method: str, path: str, body: str | bytes | None = None) -> bytes:
        """Returns the body of the response. Raises `Failure` unless the status is 200."""
        status, response = self.http(method, path, body)
        if status != 200:
            raise Failure(f"{method} {path} at {self.name} returned status {status}: {response[:400]!r}")
        return response

    def wait_for_ok(self, path: str, timeout_s: float = TIMEOUT_S) -> None:
        self.wait_until(f"status 200 from {path}", lambda: self.http("GET", path)[0] == 200, timeout_s)


@dataclass(frozen=True)
class Product:
    name: str
    program: str
    options: tuple[str, ...] = ()
    # A tool that runs the program in its own process, with the tool's options.
    launcher: tuple[str, ...] = ()


class Server(Process):
    """A process with a Redis port on loopback."""

    port: int

    def call(self, *words: str) -> object:
        with Client(self.port) as client:
            return client.call(*words)

    def wait_for(self, words: tuple[str, ...], accepts: Callable[[object], bool]) -> None:
        """Repeats a command until its reply is accepted. The server may still be starting or loading."""

        def is_accepted() -> bool:
            with contextlib.suppress(ConnectionRefusedError, ErrorReply):
                return accepts(self.call(*words))
            return False

        self.wait_until(f"an acceptable reply to {' '.join(words)}", is_accepted)


class RumormillServer(Server, Service):
    def __init__(self, product: Product, name: str, directory: str, is_durable: bool, primary: Server | None) -> None:
        self.port, http_port, peer_port = free_ports(3)
        options = ["--redis", f"127.0.0.1:{self.port}", "--log", "error", *product.options]
        options += ["--data-dir", directory] if is_durable else []
        options += ["--join", f"{primary.name}@{primary.address}"] if isinstance(primary, Service) else []
        addresses = f"127.0.0.1:{peer_port}", f"127.0.0.1:{http_port}"
        super().__init__(product.program, name, *addresses, options, LOCAL_MODE, product.launcher, cwd=directory)


class RedisServer(Server):
    def __init__(self, product: Product, name: str, directory: str, is_durable: bool, primary: Server | None) -> None:
        [self.port] = free_ports(1)
        # By default, a primary waits 5 s for more replicas before it sends its data.
        options = ["--bind", "127.0.0.1", "--port", str(self.port), "--save", "", "--repl-diskless-sync-delay", "0"]
        options += ["--appendonly", "yes", "--appendfsync", "always"] if is_durable else []
        options += ["--replicaof", "127.0.0.1", str(primary.port)] if primary else []
        command = [*product.launcher, product.program, *options, *product.options]
        super().__init__(name, command, cwd=directory, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def run_server(
    product: Product, is_durable: bool = False, primary: Server | None = None, name: str | None = None
) -> Iterator[Server]:
    """Yields a server once it serves reads. With `primary`, it joins or replicates that server."""
    kind = RumormillServer if product.name == RUMORMILL else RedisServer
    with tempfile.TemporaryDirectory(prefix="rumormill-comparison-") as directory:
        with kind(product, name or f"n{next(NEXT_SERVER)}", directory, is_durable, primary) as server:
            server.wait_for(("GET", "absent"), lambda reply: reply is None)
            yield server


def wait_for_replicas(servers: list[Server]) -> None:
    """Writes a marker to the first server, and waits until the others have it."""
    marker = secrets.token_hex(8)
    servers[0].call("SET", "marker", marker)
    for replica in servers[1:]:
        replica.wait_for(("GET", "marker"), lambda reply: reply == marker.encode())
