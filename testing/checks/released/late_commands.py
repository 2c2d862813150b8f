"""A former primary returns to members of the other version, with commands that no quorum has stored.

Its side's gossip must be fenced off, as "Late commands" in docs/internals/service.md describes. The fence depends on
both versions: a node of 0.2.0 stamps its gossip only for a peer that announces `stamps`.

The former primary alone rarely tests the fence, because it discards its commands before a peer asks for them. So a
new member of the other version joins it and fetches them. That member takes its line from the first stamp. Without
one, it has no line, never discards, and carries the commands to the majority.

The two sides never run at the same time before the heal, so the check needs no packet filter.
"""

import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from members import free_addresses, joins
from nodes import PATIENCE_S
from redis_nodes import ForwardingService, wait_for_voters
from resp import Command

VOTERS = ["n1", "n2", "n3"]
NEWCOMER = "n4"
# A key's string, or the sorted members of its set.
Keys = dict[str, str | list[str]]

BEFORE: list[Command] = [("SADD", "cart", "apple"), ("SET", "hits", 10)]
MARKER = "the last late command"
LATE: list[Command] = [("DEL", "cart"), ("SET", "hits", 0), ("SADD", "session", "ada"), ("SET", "late", MARKER)]
WITH_LATE: Keys = {"hits": "0", "session": ["ada"], "late": MARKER}
# A merge with the late commands would undo each of these in part.
ACKNOWLEDGED: list[Command] = [("SADD", "cart", "pear"), ("INCRBY", "hits", 1), ("DEL", "session")]
WITH_ACKNOWLEDGED: Keys = {"cart": ["apple", "pear"], "hits": "11"}


def value(entry: dict[str, Any]) -> Any:
    return sorted(member["value"] for member in entry["entries"]) if "entries" in entry else entry["value"]


def local_keys(node: ForwardingService) -> Keys | None:
    """Reads the node's own replica over HTTP. Redis commands would be forwarded to the primary."""
    # 0.2.0 always reads locally, and rejects the parameter.
    listed = node.get("/keys?stale") or node.get("/keys")
    return listed and {entry["key"]: value(entry) for entry in listed["entries"]}


def wait_for_keys(nodes: list[ForwardingService], expected: Keys, when: str) -> None:
    end = time.monotonic() + PATIENCE_S
    while wrong := {node.name: keys for node in nodes if (keys := local_keys(node)) != expected}:
        if time.monotonic() > end:
            first = next(node for node in nodes if node.name in wrong)
            raise first.failed(f"has wrong keys {when}: {wrong}, not {expected}\nlog:")
        time.sleep(0.05)


def wait_until_saved(node: ForwardingService, folder: Path) -> None:
    log = folder / node.name / "records"
    node.wait_until("the late commands in its log", lambda: MARKER.encode() in log.read_bytes(), PATIENCE_S)


def check(of_primary: Path, of_others: Path) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-")))
        addresses = free_addresses([*VOTERS, NEWCOMER])

        def start(name: str) -> ForwardingService:
            program = (of_primary if name == "n1" else of_others) / "rumormill-net"
            seeds = [] if name == "n1" else joins(name, {voter: addresses[voter] for voter in VOTERS})
            options = [f"--join={seed}" for seed in seeds]
            return stack.enter_context(ForwardingService(program, folder, name, addresses[name], options))

        former, *majority = map(start, VOTERS)
        wait_for_voters([former, *majority])
        for command in BEFORE:
            former.run(0, [command])
        if former.run(0, [("WAIT", len(majority), PATIENCE_S * 500)]) != [len(majority)]:
            raise former.failed("reports that the first writes do not reach both other nodes")
        if (primary := former.get("/members")["redis_primary"]) != "n1":
            raise former.failed(f"has founded the cluster, but the primary is {primary}")

        # A primary runs commands for 4 s after it has last heard a quorum. These get no reply.
        for node in majority:
            node.kill()
        former.connect().send(*LATE)
        wait_for_keys([former], WITH_LATE, "after the late commands")
        newcomer = start(NEWCOMER)
        wait_for_keys([newcomer], WITH_LATE, "after joining the former primary")
        for node in [former, newcomer]:
            wait_until_saved(node, folder)
            node.kill()

        majority = [start("n2"), start("n3")]
        for command in ACKNOWLEDGED:
            majority[0].run(0, [command])

        minority = [start("n1"), start(NEWCOMER)]
        wait_for_keys([*majority, *minority], WITH_ACKNOWLEDGED, "after the heal")
        for node in minority:
            if not node.metric('redis_primary_events_total{kind="discarded"}'):
                raise node.failed("has discarded nothing, so it had lost the late commands before the heal")
