"""Three servers with failover on 127.0.0.11 to 127.0.0.13: nodes in primary mode, or Redis with Sentinel."""

import contextlib
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Self, TypeVar

import redis  # type: ignore
from launcher import Process
from redis.backoff import NoBackoff  # type: ignore
from redis.retry import Retry  # type: ignore

HOSTS = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
PASSWORD = secrets.token_hex(16)
DATA_PORT, SENTINEL_PORT = 6379, 26379
# The time in which the nodes detect a crash.
DOWN_AFTER_MS = 4_000
UNAVAILABLE = (redis.ConnectionError, redis.TimeoutError, redis.ReadOnlyError, OSError)

T = TypeVar("T")


def connect(host: str, port: int = DATA_PORT, timeout_s: float = 30) -> Any:
    """A client that never retries."""
    retry = Retry(NoBackoff(), 0)
    return redis.Redis(host, port, password=PASSWORD, socket_timeout=timeout_s, decode_responses=True, retry=retry)


def until(what: str, action: Callable[[], T | None], timeout_s: float = 90) -> T:
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with contextlib.suppress(*UNAVAILABLE):
            if result := action():
                return result
        time.sleep(0.01)
    raise AssertionError(f"timed out: {what}")


def isolate(host: str) -> None:
    """Drops the traffic between one server and the others. Clients use 127.0.0.1, and still reach all of them."""
    block([pair for other in HOSTS if other != host for pair in [(host, other), (other, host)]])


def block(pairs: list[tuple[str, str]]) -> None:
    rules = [f"add rule inet cut input ip saddr {source} ip daddr {target} drop" for source, target in pairs]
    table = "add table inet cut; add chain inet cut input { type filter hook input priority 0; }"
    subprocess.run(["nft", "; ".join([table, *rules])], check=True)


def heal() -> None:
    subprocess.run(["nft", "delete table inet cut"], check=True)


class Group:
    title = ""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.processes: dict[str, list[Process]] = {}

    def commands(self, host: str) -> list[list[str]]:
        raise NotImplementedError

    def is_settled(self) -> bool:
        """Whether the loss of any one server would be followed by a failover."""
        raise NotImplementedError

    def launch(self, host: str) -> None:
        log = self.folder / f"{host}.log"
        self.processes[host] = [Process(host, command, log=log, cwd=self.folder) for command in self.commands(host)]

    def start(self, hosts: Iterable[str]) -> None:
        for host in hosts:
            self.launch(host)
        until("the servers have settled", self.is_settled)

    def stop(self, host: str, how: signal.Signals = signal.SIGTERM) -> None:
        for server in self.processes[host]:
            server.process.send_signal(how)
        for server in self.processes.pop(host):
            server.process.wait()

    def stop_planned(self, host: str) -> None:
        self.stop(host)

    def wipe(self, host: str) -> None:
        raise NotImplementedError

    def locate(self) -> str | None:
        """The primary according to the first Sentinel port that reaches one."""
        for host in HOSTS:
            with contextlib.suppress(*UNAVAILABLE), connect(host, SENTINEL_PORT) as sentinel:
                if (master := sentinel.sentinel_masters().get("mymaster")) and not master["is_sdown"]:
                    return str(master["ip"])
        return None

    def primary(self) -> str:
        return until("a primary", self.locate)

    def __enter__(self) -> Self:
        try:
            self.start(HOSTS)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for host in list(self.processes):
            self.stop(host, signal.SIGKILL)


class Nodes(Group):
    title = "rumormill"

    def __init__(self, folder: Path, program: Path, mode: str = "majority", is_durable: bool = True) -> None:
        super().__init__(folder)
        self.program, self.mode, self.is_durable = program, mode, is_durable
        for name, text in [("secret", secrets.token_hex(32)), ("tokens", f"admin {PASSWORD}")]:
            (folder / name).touch(0o600)
            (folder / name).write_text(text + "\n")

    def commands(self, host: str) -> list[list[str]]:
        options = f"""--name {host} --listen {host}:7117 --http {host}:7118 --redis {host}:{DATA_PORT}
            --join {",".join(f"{it}@{it}" for it in HOSTS)} --secret-file secret --tokens-file tokens
            --expect-members 2 --redis-primary {self.mode}"""
        sentinel = [] if self.mode == "off" else ["--redis-sentinel", f"{host}:{SENTINEL_PORT}"]
        return [[str(self.program), *options.split(), *sentinel, "--data-dir", "data" if self.is_durable else "off"]]

    def wipe(self, host: str) -> None:
        shutil.rmtree(self.folder / "data" / host.replace(".", "%2e"))

    def ctl(self, host: str, *words: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.program), "ctl", "--node", f"{host}:7118", *words]
        return subprocess.run(command, env={"RUMORMILL_TOKEN": PASSWORD}, capture_output=True, text=True)

    def is_settled(self) -> bool:
        return all(self.ctl(host, "ready").returncode == 0 and connect(host).ping() for host in HOSTS)


class Sentinels(Group):
    title = "Redis with Sentinel"

    def __init__(self, folder: Path, *options: str) -> None:
        super().__init__(folder)
        self.options = options

    def wipe(self, host: str) -> None:
        shutil.rmtree(self.folder / host)
        (self.folder / f"{host}.rdb").unlink(missing_ok=True)

    def commands(self, host: str) -> list[list[str]]:
        data, sentinel = self.folder / f"{host}.conf", self.folder / f"{host}-sentinel.conf"
        # Both programs record failovers in their files.
        if not data.exists():
            common = f"bind {host}\nbind-source-addr {host}\nrequirepass {PASSWORD}\n"
            replica = "" if host == HOSTS[0] else f"replicaof {HOSTS[0]} {DATA_PORT}\n"
            files = f"appendonly yes\nappendfsync always\nappenddirname {host}\ndbfilename {host}.rdb\n"
            data.write_text(f"{common}{replica}{files}masterauth {PASSWORD}\nrepl-diskless-sync-delay 0\n")
            settings = [f"monitor mymaster {HOSTS[0]} {DATA_PORT} 2", f"auth-pass mymaster {PASSWORD}"]
            settings += [f"down-after-milliseconds mymaster {DOWN_AFTER_MS}", "failover-timeout mymaster 5000"]
            sentinel.write_text(f"{common}port {SENTINEL_PORT}\n" + "".join(f"sentinel {it}\n" for it in settings))
        return [["redis-server", str(data), *self.options], ["redis-server", str(sentinel), "--sentinel"]]

    def is_settled(self) -> bool:
        primary = self.primary()
        for host in HOSTS:
            sentinel, replication = connect(host, SENTINEL_PORT), connect(host).info("replication")
            master, replicas = sentinel.sentinel_master("mymaster"), sentinel.sentinel_slaves("mymaster")
            usable = [it for it in replicas if it["flags"] == "slave" and it["master-link-status"] == "ok"]
            follows = host == primary or replication.get("master_link_status") == "up"
            if (master["ip"], master["num-other-sentinels"], len(usable), follows) != (primary, 2, 2, True):
                return False
        return True

    def stop_planned(self, host: str) -> None:
        other = next(it for it in HOSTS if it != host)
        connect(other, SENTINEL_PORT).execute_command("SENTINEL", "FAILOVER", "mymaster")
        until("the failover", lambda: self.locate() != host)
        self.stop(host)
