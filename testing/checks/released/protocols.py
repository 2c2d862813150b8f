"""Nodes that cannot share a cluster, because one has the plain map and the other the keyspace.

They must not diverge silently: a node of this checkout has to name the option that differs.
"""

import json
import queue
import tempfile
import threading
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import data
from conversion import KEYSPACE
from http_upgrade import wait_until
from nodes import PATIENCE_S, Failed, Node, Process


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


def check_mixed_nodes(ours: Path, theirs: Path) -> None:
    pairs = [[(ours, []), (ours, KEYSPACE)], [(theirs, []), (ours, KEYSPACE)]]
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
