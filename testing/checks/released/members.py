"""Boards, gateways, library nodes and services behind one interface, and a model of what their clusters must store.

`board.rs` and `library.rs` read `broadcast`, `add`, `write` and `kv_delete` as docs/node.md
defines them, and `show`. Each reply is one JSON object without an envelope. It has an `error`
if the request was rejected.
"""

import json
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import clusters
import data
from launcher import free_ports
from nodes import PATIENCE_S, Node, Service

BOARDS = ["b1", "b2", "b3"]
GATEWAY = "gate"
AREA_BYTES = 8 << 10


def free_addresses(names: Iterable[str]) -> dict[str, str]:
    return {name: f"127.0.0.1:{free_ports(1)[0]}" for name in names}


def joins(name: str, addresses: dict[str, str]) -> list[str]:
    return [f"{other}@{address}" for other, address in addresses.items() if other != name]


class Member(Node):
    """What `Contents` needs from a node."""

    def do(self, **body: str | int) -> None:
        raise NotImplementedError

    def show(self) -> dict[str, Any]:
        raise NotImplementedError

    def wait_until_ready(self) -> None:
        raise NotImplementedError


class Program(Member):
    def join(self) -> None:
        self.show()

    def reply(self, line: bytes) -> Any:
        try:
            self.process.stdin.write(line)
            self.process.stdin.flush()
            return json.loads(self.process.stdout.readline())
        except (BrokenPipeError, json.JSONDecodeError):
            raise self.failed("has exited") from None

    def do(self, **body: str | int) -> None:
        if reply := self.ask(body):
            raise self.failed(f"answers {reply} to {body}")

    def show(self) -> dict[str, Any]:
        reply = self.ask({"type": "show"})
        if "error" in reply:
            raise self.failed(f"cannot read its data: {reply}")
        return {"set": sorted(reply["set"]), "counter": reply["counter"], "map": reply["map"]}


class FleetMember(Program):
    """The gateway, or a board whose flash is a file in `folder`. A new board's flash is blank."""

    def __init__(self, programs: Path, folder: Path, name: str, addresses: dict[str, str]):
        flash = [] if name == GATEWAY else [folder / f"{name}.bin"]
        if flash and not flash[0].exists():
            flash[0].write_bytes(b"\xff" * AREA_BYTES)
        peers = ",".join(addresses[peer] for peer in [*BOARDS, GATEWAY])
        super().__init__(name, [programs / "checks/board", name, peers, *flash])

    def do(self, **body: str | int) -> None:
        """Waits for space, because a board of 0.2 frees the flash of a deleted key only when the fleet purges it."""
        end = time.monotonic() + PATIENCE_S
        while reply := self.ask(body):
            if not reply.get("error", "").startswith("flash full") or time.monotonic() > end:
                raise self.failed(f"answers {reply} to {body}")
            time.sleep(0.05)


class LibraryMember(Program):
    """A library node that joins all other `addresses`. It is diskless without a `folder`."""

    def __init__(self, programs: Path, folder: Path | None, name: str, addresses: dict[str, str]):
        options = {"name": name, "listen": addresses[name], "join": ",".join(joins(name, addresses))}
        options["data_dir"] = str(folder or "")
        variables = {f"RUMORMILL_{option.upper()}": value for option, value in options.items() if value}
        super().__init__(name, [programs / "checks/library"], variables)

    def join(self) -> None:
        """Returns immediately, because the program answers only once its peers have started."""

    def wait_until_ready(self) -> None:
        self.do(type="joined")


class ServiceMember(Service, Member):
    """Like `LibraryMember`. Its client waits for `/ready` before the first write."""

    def __init__(self, programs: Path, folder: Path | None, name: str, addresses: dict[str, str]):
        self.is_ready = False
        given = [f"--join={join}" for join in joins(name, addresses)]
        super().__init__(programs / "rumormill-net", folder, name, addresses[name], given)

    def join(self) -> None:
        """Returns before the node is a member, so that its peers can start meanwhile."""
        self.wait_for_status("/health", [200, 503])

    def wait_until_ready(self) -> None:
        self.wait_for_status("/ready", [200])
        self.is_ready = True

    def wait_for_status(self, path: str, statuses: list[int]) -> None:
        end = time.monotonic() + 2 * PATIENCE_S
        while (answer := self.http("GET", path))[0] not in statuses:
            if time.monotonic() > end or self.process.poll() is not None:
                raise self.failed(f"answers {answer} to {path}")
            time.sleep(0.05)

    def do(self, **body: str | int) -> None:
        if not self.is_ready:
            self.wait_until_ready()
        data.do(self, **body)

    def show(self) -> dict[str, Any]:
        values, counter, store = clusters.contents(self) or [None, None, None]
        return {"set": values, "counter": counter, "map": store}


class Contents:
    """The result of all acknowledged writes. Each key has one writer, so their order across nodes does not matter."""

    def __init__(self, stored: dict[str, Any] | None = None):
        self.data = stored or {"set": [], "counter": 0, "map": {}}
        self.writes = 0

    def write(self, node: Member) -> None:
        """Changes each data type, and deletes the node's oldest key once it has more than three."""
        self.writes += 1
        element, key = f"{node.name}-{self.writes % 4}", f"{node.name}/{self.data['counter']}"
        node.do(type="broadcast", message=element)
        self.data["set"] = sorted({*self.data["set"], element})
        node.do(type="add", delta=1)
        self.data["counter"] += 1
        self.put(node, key, f"grüße {self.writes}")

        if len(keys := self.keys_of(node)) > 3:
            self.delete(node, keys[0])

    def keys_of(self, node: Member) -> list[str]:
        return [key for key in self.data["map"] if key.startswith(f"{node.name}/")]

    def put(self, node: Member, key: str, value: str) -> None:
        node.do(type="write", key=key, value=value)
        self.data["map"][key] = value

    def delete(self, node: Member, key: str) -> None:
        node.do(type="kv_delete", key=key)
        del self.data["map"][key]

    def wait_for(self, nodes: Iterable[Member], when: str) -> None:
        end = time.monotonic() + PATIENCE_S
        for node in nodes:
            while (found := node.show()) != self.data:
                if time.monotonic() > end:
                    raise node.failed(f"has wrong data {when}:\n{found}, not\n{self.data}\nlog:")
                time.sleep(0.05)
