"""Draws the options of `rumormill-lab sim` for `testing/soak`. This module runs nothing.

Each subject forces some faults and leaves the rest to chance. Most runs thus omit most faults, because one fault often
hides the effect of another (swarm testing).
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeVar

T = TypeVar("T")

SETS = ["broadcast", "broadcast", "g-set"]
OTHER_WORKLOADS = "g-counter pn-counter kv kv kv churn txn-rw-register named-counter named-set lease unique-ids".split()
FAULTS = {"partition": 0.6, "kill": 0.3, "pause": 0.2, "loss": 0.4, "duplicate": 0.2}
DISK_FAULTS = ["disk-slow", "disk-stall", "disk-full", "disk-fail", "kill-disk"]
# Limits the product of operations and nodes, so that no run takes the time of hundreds.
MAX_WORK = 10_000


def pick(*choices: T) -> T:
    return random.choice(choices)


def chance(probability: float) -> bool:
    return random.random() < probability


def maybe(probability: float, *words: object) -> list[object]:
    return list(words) if chance(probability) else []


@dataclass
class Run:
    """The options that depend on each other, or that a subject sets."""

    workload: str = field(default_factory=lambda: pick(*SETS, *OTHER_WORKLOADS))
    nodes: int = field(default_factory=lambda: pick(2, 3, 3, 4, 5, 5, 7, 9, 12, 25))
    seconds: int = field(default_factory=lambda: pick(5, 10, 10, 20, 20, 60, 400))
    latency_ms: int = field(default_factory=lambda: pick(0, 5, 50, 50, 100, 400, 1500))
    faults: list[str] = field(default_factory=lambda: [fault for fault, odds in FAULTS.items() if chance(odds)])
    fault_interval_s: float = field(default_factory=lambda: pick(0.5, 1, 2, 3, 10, 30))
    has_disk: bool = field(default_factory=lambda: chance(0.3))
    more: list[object] = field(default_factory=list)


def network(run: Run) -> None:
    run.faults.append(pick("partition", "loss", "duplicate"))


def clocks(run: Run) -> None:
    run.workload = pick("kv", "kv", run.workload)
    run.faults += [pick("clock", "clock-years"), pick("kill", "partition")]
    run.fault_interval_s = pick(0.1, 0.5, 2)


def power_cuts(run: Run) -> None:
    run.has_disk, run.seconds, run.fault_interval_s = True, pick(5, 10), pick(0.1, 0.4, 1)
    run.faults += ["kill", *(fault for fault in DISK_FAULTS if chance(0.3))]


def members(run: Run) -> None:
    run.faults.append("membership")
    run.seconds, run.fault_interval_s = pick(15, 30), pick(0.5, 1, 2, 5)


def dead_members(run: Run) -> None:
    run.faults.append("kill")
    run.more += ["--keep-dead", "--recovery", 600]


def transfers(run: Run) -> None:
    run.workload, run.nodes, run.seconds, run.latency_ms = pick(*SETS), pick(2, 3, 5), 20, pick(5, 50)
    # A disk would refuse so many values at once.
    run.has_disk = False
    run.faults.append(pick("kill", "partition", "loss"))
    run.more += ["--preload", pick(2_000, 20_000), "--bandwidth", pick("0.1MB", "1MB"), "--recovery", 600]


SUBJECTS: dict[str, Callable[[Run], None]] = {
    subject.__name__.replace("_", "-"): subject
    for subject in (network, clocks, power_cuts, members, dead_members, transfers)
}


def load_options(run: Run) -> list[object]:
    rate = min(pick(0.5, 1, 2, 5, 10, 30, 100), MAX_WORK // (run.seconds * run.nodes))
    words: list[object] = ["-w", run.workload, "--node-count", run.nodes, "--rate", rate, "--time-limit", run.seconds]
    words += maybe(0.2, "--writers", 1) + maybe(0.1, "--ops-until", run.seconds / 2)
    if run.workload == "kv":
        words += maybe(0.6, "--delete-share", pick(0.2, 0.5)) + maybe(0.3, "--keys", 2)
    if run.workload in ("kv", *SETS):
        words += maybe(0.3, "--values", "mixed")
    return words


def network_options(run: Run) -> list[object]:
    # Maelstrom's network delivers in order, so clients would time out behind slow gossip.
    mode = "precise" if run.latency_ms >= 400 else pick("compat", "precise", "precise")
    delay = ["--latency", run.latency_ms, "--latency-dist", pick("constant", "uniform", "exponential")]
    return ["--network", mode, *delay, *maybe(0.2, "--form", "compact")]


def fault_options(run: Run) -> list[object]:
    words: list[object] = ["--nemesis", ",".join(sorted(set(run.faults))), "--nemesis-interval", run.fault_interval_s]
    if "partition" in run.faults:
        words += maybe(0.25, "--one-way")
    if "loss" in run.faults:
        words += maybe(0.5, "--loss-rate", pick(0.02, 0.3, 0.6))
    if "kill" in run.faults and "membership" not in run.faults:
        most = run.nodes - ("--keep-dead" in run.more)
        words += maybe(0.4, "--at-once", pick(min(2, most), most))
    return words + ["--disk"] * run.has_disk


def node_options() -> list[object]:
    words = maybe(0.4, "--strategy", "relay") + maybe(0.5, "--fanout", pick(1, 3, 4, 8))
    words += maybe(0.5, "--gossip-interval-ms", pick(20, 50, 100, 500, 1000, 3000))
    words += maybe(0.4, "--feature-level", pick(1, 2, 2)) + maybe(0.15, "--max-message-bytes", pick(2000, 8000))
    return words


def draw(subject: str) -> list[str]:
    """Returns the arguments of `sim` for one run."""
    run = Run()
    SUBJECTS[subject](run)
    words = [*load_options(run), *network_options(run), *fault_options(run), *run.more]
    words += maybe(0.1, "--node-for", f"n1=--strategy {pick('rumor', 'relay')}")
    options = node_options()
    # A state that needs several messages travels in bursts, which the usual bound per second does not cover.
    if "--preload" in words or "--max-message-bytes" in options:
        words += ["--storm-above", 1_000]
    return [str(word) for word in [*words, "--seed", random.randrange(10**9), "--", *options]]
