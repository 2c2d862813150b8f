"""Starts rumormill, Redis and Valkey on loopback, and reads their resource usage."""

import contextlib
import http.client
import os
import secrets
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from client import TIMEOUT_S, Client, ErrorReply, Failure

RUMORMILL, REDIS, VALKEY = "rumormill", "Redis", "Valkey"
POLL_INTERVAL_S = 0.01
SECRET = secrets.token_hex(32)
# A node executes its own clients' commands, in memory, and may be alone. `Product.options` override these.
NODE_VARIABLES = {
    "RUMORMILL_SECRET": SECRET,
    "RUMORMILL_DATA_DIR": "off",
    "RUMORMILL_REDIS_PRIMARY": "off",
    "RUMORMILL_EXPECT_MEMBERS": "1",
}


@dataclass(frozen=True)
class Product:
    name: str
    program: str
    options: tuple[str, ...] = ()
    # A tool that runs the program in its own process, with the tool's options.
    launcher: tuple[str, ...] = ()


@dataclass(frozen=True)
class Server:
    process: subprocess.Popen[bytes]
    name: str
    port: int
    # Only rumormill uses these two.
    http_port: int
    peer_port: int

    def call(self, *words: str) -> object:
        with Client(self.port) as client:
            return client.call(*words)

    def request(self, method: str, path: str) -> bytes:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=TIMEOUT_S)) as http_api:
            http_api.request(method, path)
            response = http_api.getresponse()
            body = response.read()
        if response.status != 200:
            raise Failure(f"{method} {path} returned status {response.status}: {body[:200]!r}")
        return body

    def wait_for(self, words: tuple[str, ...], accepts: Callable[[object], bool]) -> None:
        """Repeats a command until its reply is accepted. The server may still be starting or loading."""
        deadline = time.monotonic() + TIMEOUT_S
        while self.process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(ConnectionRefusedError, ErrorReply):
                if accepts(self.call(*words)):
                    return
            time.sleep(POLL_INTERVAL_S)
        raise Failure(f"no acceptable reply to {' '.join(words)}; the server's exit code is {self.process.poll()}")

    def cpu_seconds(self) -> float:
        """Returns user and system time, including that of exited children, which write Redis's snapshots."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    def resident_mb(self) -> float:
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def free_ports() -> list[int]:
    """Returns two TCP ports and one UDP port."""
    with socket.socket() as first, socket.socket() as second, socket.socket(type=socket.SOCK_DGRAM) as third:
        for each in (first, second, third):
            each.bind(("127.0.0.1", 0))
        return [each.getsockname()[1] for each in (first, second, third)]


def rumormill_options(name: str, ports: list[int], directory: str | None, primary: Server | None) -> list[str]:
    redis, http_api, peers = (f"127.0.0.1:{port}" for port in ports)
    options = ["--name", name, "--redis", redis, "--http", http_api, "--listen", peers, "--log", "error"]
    options += ["--data-dir", directory] if directory else []
    return options + (["--join", f"{primary.name}@127.0.0.1:{primary.peer_port}"] if primary else [])


def redis_options(port: int, is_durable: bool, primary: Server | None) -> list[str]:
    # By default, a primary waits 5 s for more replicas before it sends its data.
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--repl-diskless-sync-delay", "0"]
    options += ["--appendonly", "yes", "--appendfsync", "always"] if is_durable else []
    return options + (["--replicaof", "127.0.0.1", str(primary.port)] if primary else [])


@contextlib.contextmanager
def run_server(
    product: Product, is_durable: bool = False, primary: Server | None = None, name: str | None = None
) -> Iterator[Server]:
    """Yields a server once it serves reads. With `primary`, it joins or replicates that server."""
    ports = free_ports()
    name = name or f"n{ports[0]}"
    environment = {key: value for key, value in os.environ.items() if not key.startswith("RUMORMILL_")}
    environment |= NODE_VARIABLES
    with tempfile.TemporaryDirectory(prefix="rumormill-comparison-") as directory:
        if product.name == RUMORMILL:
            options = rumormill_options(name, ports, directory if is_durable else None, primary)
        else:
            options = redis_options(ports[0], is_durable, primary)
        command = [*product.launcher, product.program, *options, *product.options]
        with subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.DEVNULL) as process:
            try:
                server = Server(process, name, *ports)
                server.wait_for(("GET", "absent"), lambda reply: reply is None)
                yield server
            finally:
                process.kill()


def wait_for_replicas(servers: list[Server]) -> None:
    """Writes a marker to the first server, and waits until the others have it."""
    marker = secrets.token_hex(8)
    servers[0].call("SET", "marker", marker)
    for replica in servers[1:]:
        replica.wait_for(("GET", "marker"), lambda reply: reply == marker.encode())
