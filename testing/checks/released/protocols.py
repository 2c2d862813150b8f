"""Members that cannot share a cluster, because one has the plain map or level 1 and the other the keyspace.

They must not diverge silently: this checkout has to report the upgrade step.
"""

import json
import queue
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import data
from conversion import KEYSPACE
from http_upgrade import wait_until
from members import Contents, free_addresses
from nodes import PATIENCE_S, SECRET, Failed, Node, Process, Service
from rolling import Kind

# The step is to switch with the last release that has feature levels.
STEP = ["feature-level", "0.1.12"]


class LinkedProcess(Process):
    """`rumormill`, whose gossip goes to the other nodes of `cluster`."""

    def __init__(self, program: Path, folder: Path, name: str, cluster: dict[str, Any], options: Sequence[str]):
        self.cluster = cluster
        self.replies: queue.SimpleQueue[Any] = queue.SimpleQueue()
        super().__init__(program, folder, name, list(cluster), options)
        cluster[name] = self

    def join(self) -> None:
        threading.Thread(target=self.route, daemon=True).start()
        super().join()

    def route(self) -> None:
        for line in self.process.stdout:
            message = json.loads(line)
            if message["dest"] not in self.cluster:
                self.replies.put(message["body"])
            elif peer := self.cluster[message["dest"]]:
                peer.send(line)

    def send(self, line: bytes) -> None:
        with suppress(BrokenPipeError):
            self.process.stdin.write(line)
            self.process.stdin.flush()

    def reply(self, line: bytes) -> Any:
        self.send(line)
        try:
            return self.replies.get(timeout=PATIENCE_S)
        except queue.Empty:
            raise self.failed(f"does not answer {line.decode()}") from None


def has_line(log: str, words: list[str]) -> bool:
    return any(all(word in line for word in words) for line in log.splitlines())


def wait_for_line(node: Node, words: list[str]) -> None:
    try:
        wait_until(lambda: has_line(node.logged(), words), f"a line of its log has {words}")
    except Failed as why:
        raise node.failed(str(why)) from None


def check_option(ours: Path) -> None:
    """The service accepts only the level that it has."""
    program, address = ours / "rumormill-net", free_addresses(["n1"])["n1"]
    for level in [0, 1]:
        command = [str(program), f"--feature-level={level}", f"--listen={address}", f"--http={address}"]
        environment = {"RUMORMILL_SECRET": SECRET}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_S)
        if done.returncode == 0 or not has_line(done.stderr, STEP):
            raise Failed(f"--feature-level={level} exits with {done.returncode}, and prints: {done.stderr}")
    with Service(program, None, "n1", address, KEYSPACE) as node:
        data.do(node, type="write", key="lamp", value="on")


def check_held_cluster(kind: Kind, level: int, is_holder_down: bool, ours: Path, theirs: Path) -> None:
    """One released member holds the cluster at a level. An upgraded member reports the step, and the step works."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-")))
        addresses = free_addresses(["n1", "n2", "n3"])

        def start(name: str, programs: Path, **options: str) -> Any:
            known = {other: addresses[other] for other in ["n1", name]}
            return stack.enter_context(kind(programs, folder, name, known, **options))

        contents, holder = Contents(), start("n1", theirs, feature_level=str(level))
        others = [start("n2", theirs), start("n3", theirs)]
        for node in [holder, *others]:
            contents.put(node, node.name, "before the upgrade")
        contents.wait_for([holder, *others], "before the upgrade")

        others.pop().kill()
        if is_holder_down:
            holder.kill()
        upgraded = start("n3", ours)
        wait_for_line(upgraded, STEP)
        contents.put(others[0], "meanwhile", "at the held level")
        contents.wait_for(others if is_holder_down else [holder, *others], "beside an upgraded member")

        holder.kill()
        nodes = [start("n1", theirs), *others, upgraded]
        for node in nodes:
            contents.write(node)
        contents.wait_for(nodes, "after the step")


def check_mixed_nodes(ours: Path, theirs: Path) -> None:
    """Each node of this checkout must name the option that differs."""
    pairs = [[(ours, []), (ours, KEYSPACE)], [(theirs, []), (ours, KEYSPACE)]]
    pairs.append([(theirs, ["--feature-level", "1"]), (ours, KEYSPACE)])
    for pair in pairs:
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-")))
            cluster: dict[str, Any] = dict.fromkeys(["n1", "n2"])
            for name, (programs, options) in zip(list(cluster), pair, strict=True):
                stack.enter_context(LinkedProcess(programs / "rumormill", folder, name, cluster, options))
            for node in cluster.values():
                data.do(node, type="broadcast", message=node.name)
            for node, (programs, _) in zip(cluster.values(), pair, strict=True):
                if programs == ours:
                    wait_for_line(node, ["--feature-level"])
