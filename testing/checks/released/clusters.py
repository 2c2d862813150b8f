"""Clusters of nodes of a released version and of this one. All nodes have to come to hold the same."""

import json
import shlex
import shutil
import subprocess
import tempfile
import time
from contextlib import ExitStack

from launcher import free_ports
from nodes import PATIENCE_S, Failed, Service
from programs import ROOT, WORK

STRATEGIES = ["rumor", "relay"]
WORKLOADS = {"g-set": ["--values", "mixed"], "pn-counter": [], "kv": ["--values", "mixed", "--delete-share", "0.3"]}
NODES = ["n0", "n1", "n2", "n3", "n4"]
# Each node in turn is killed, and starts again with its data.
FAULTS = "".join(f"{at} kill {name}\n{at}.5 restart {name}\n" for at, name in enumerate(NODES, 1))
# Runs the released node at the first start, and this version afterwards. Its first argument is the name of the node.
UPGRADING = """#!/bin/sh
starts="$(dirname "$0")/$1" && shift
if [ -e "$starts" ]; then program={ours}; else program={theirs}; fi
echo "$program" >>"$starts"
exec "$program" "$@"
"""


def check_processes(ours, theirs, strategy, workload, *more):
    """Five released processes are upgraded in turn. The lab asks them meanwhile, and judges."""
    # Blanks part the argument of --bin-for, and the path of the checkout may have some.
    results = (WORK / "lab" / "-".join([strategy, workload, *more])).relative_to(ROOT)
    shutil.rmtree(ROOT / results, ignore_errors=True)
    (ROOT / results).mkdir(parents=True)
    (ROOT / results / "schedule").write_text(FAULTS)
    new, old = (str(folder / "rumormill") for folder in [ours, theirs])
    (ROOT / results / "node").write_text(UPGRADING.format(ours=shlex.quote(new), theirs=shlex.quote(old)))
    (ROOT / results / "node").chmod(0o755)
    run = ["--workload", workload, *WORKLOADS[workload], "--node-count", "5", "--rate", "20", "--latency", "10"]
    run += ["--time-limit", "7", "--schedule", results / "schedule", "--disk", "--results", results / "run"]
    run += ["--recovery", "12", "--seed", "0"]
    # With its interval known, a cluster that does not fall silent is wrong as well.
    options = ["--strategy", strategy, "--workload", workload, *more]
    run += ["--interval", "460", "--bin", new]
    for name in NODES:
        run += ["--bin-for", " ".join([f"{name}={results}/node", name, *options])]
    done = subprocess.run([ours / "rumormill-lab", "test", *run, "--", *options], cwd=ROOT, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failed(f"each node is a released one until its restart\n{done.stdout}{done.stderr}")
    for name in NODES:
        if (starts := (ROOT / results / name).read_text().splitlines()) != [old, new]:
            raise Failed(f"{name} was not upgraded: it ran {starts}")


def check_services(ours, theirs, strategy):
    """Three services, of which two are released ones. Clients write to all of them. Both are upgraded in turn."""
    programs = [theirs, ours, theirs]
    try:
        write_and_upgrade([program / "rumormill-net" for program in programs], ours / "rumormill-net", strategy)
    except Failed as why:
        raise Failed(f"n2 is of this checkout, the others start as released nodes\n{why}") from None


def write_and_upgrade(programs, new, strategy):
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))
        addresses = {name: f"127.0.0.1:{port}" for name, port in zip(["n1", "n2", "n3"], free_ports(3))}

        def start(name, program, *join):
            targets = [f"--join={other}@{addresses[other]}" for other in join]
            options = ["--strategy", strategy, *targets]
            return stack.enter_context(Service(program, folder, name, addresses[name], options))

        # Each version is joined by the other one.
        nodes = [start("n1", programs[0]), start("n2", programs[1], "n1"), start("n3", programs[2], "n2")]
        held = Contents()
        for node in nodes:
            held.write(node)
        held.wait_for(nodes, "after writes at all nodes")
        held.delete(nodes[1], "n1")
        held.wait_for(nodes, "after a deletion at n2")
        nodes[2].kill()
        held.write(nodes[0], "while n3 is away")
        for node in nodes[:2]:
            node.kill()
        # What n3 knows of its own changes comes from its disk alone. If some are missing, others drop its new ones.
        nodes[2] = start("n3", new)
        held.write(nodes[2], "after the upgrade")
        nodes[:2] = start("n1", programs[0]), start("n2", programs[1])
        held.wait_for(nodes, "after all were killed, and n3 started first and with this version")
        nodes[0].kill()
        nodes[0] = start("n1", new)
        for node in nodes:
            held.write(node, "after the last upgrade")
            held.wait_for(nodes, "after all nodes were upgraded")


def check_named(ours, theirs):
    """Five services, of which the first two are released ones, so a released one may be the relay. Counters and sets by name, and keys that expire,
    work at the new ones; the released ones hold all of it. In the end a new one is replaced by a released one."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))
        names = [f"n{at}" for at in range(1, 6)]
        addresses = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(5))}

        def start(name, program):
            joins = [f"--join={names[0]}@{addresses[names[0]]}"] if name != names[0] else []
            return stack.enter_context(Service(program / "rumormill-net", folder, name, addresses[name], joins))

        nodes = [start(name, theirs if at < 2 else ours) for at, name in enumerate(names)]
        new = nodes[2:]
        for number, node in enumerate(new, 1):
            for body in [
                {"type": "counter_add", "counter": "jobs", "delta": number},
                {"type": "counter_add", "counter": "jobs", "delta": 10},
                {"type": "set_add", "set": "days", "element": node.name},
                {"type": "set_add", "set": "days", "element": "gone"},
                {"type": "kv_write", "key": f"here/{node.name}", "value": "yes", "ttl": 2},
            ]:
                if (reply := node.ask(body))["type"] != body["type"] + "_ok":
                    raise node.failed(f"answers {reply} to {body}")
        total = len(new) * (len(new) + 1) // 2 + 10 * len(new)
        # Whoever adds while another one removes wins, so first all have to know of it.
        agree(nodes, is_settled, "that all agree")
        new[0].ask({"type": "set_remove", "set": "days", "element": "gone"})

        def shows_all(node):
            days = node.ask({"type": "set_read", "set": "days"}).get("value", [])
            counted = node.ask({"type": "counter_read", "counter": "jobs"}).get("value")
            return counted == total and sorted(days) == [node.name for node in new]

        agree(nodes, shows_all, "all that was counted and added, and nothing that was removed")
        agree(nodes, lambda node: not any("here" in key for key in store(node)), "no key whose time is over")
        nodes[-1].kill()
        nodes[-1] = start(names[-1], theirs)
        agree(nodes[-1:], shows_all, "all of it, with a released version and the data of the new one")
        agree(nodes, is_settled, "that all agree, so that it is silent")


def is_settled(node):
    return node.get("/stats", default={}).get("settled") == 1


def store(node):
    entries = (node.get("/store?limit=100") or {"entries": []})["entries"]
    return {str(entry["key"]): entry["value"] for entry in entries}


def agree(nodes, shows, what):
    end = time.monotonic() + PATIENCE_S
    while wrong := [node for node in nodes if not shows(node)]:
        if time.monotonic() > end:
            raise wrong[0].failed(f"does not show {what}: {store(wrong[0])}\nlog of {wrong[0].name}:")
        time.sleep(0.05)


class Contents:
    """What the clients of a cluster have written, and what all of its nodes have to hold in the end."""

    def __init__(self):
        self.set, self.counter, self.store = [], 0, {}

    def write(self, node, when="at first"):
        """Changes of all data types. All nodes write the key `lamp`."""
        text, number = f"{node.name} {when}", len(self.set) + 1
        change(node, "POST", "/set", text)
        change(node, "POST", "/set", number)
        change(node, "POST", "/counter", number)
        change(node, "PUT", f"/store/{node.name}", text)
        change(node, "PUT", "/store/lamp", text)
        self.set += [text, number]
        self.counter += number
        self.store |= {node.name: text, "lamp": text}

    def delete(self, node, key):
        change(node, "DELETE", f"/store/{key}")
        del self.store[key]

    def wait_for(self, nodes, when):
        expected = [sorted(self.set, key=str), self.counter, self.store]
        end = time.monotonic() + PATIENCE_S
        while wrong := [(node, held) for node in nodes if (held := contents(node)) != expected]:
            if time.monotonic() > end:
                first = wrong[0][0]
                held = "\n".join(f"{node.name}: {held}" for node, held in wrong)
                raise first.failed(f"does not hold what was written, {when}: {expected}\n{held}\nlog of {first.name}:")
            time.sleep(0.05)


def change(node, method, path, value=None):
    """A node that has just started refuses changes until it has asked its peers."""
    end = time.monotonic() + PATIENCE_S
    while (answer := node.http(method, path, json.dumps(value)))[0] != 200:
        if answer[0] != 503 or time.monotonic() > end:
            raise node.failed(f"answers {answer} to {method} {path}")
        time.sleep(0.05)


def contents(node):
    values, counter, store = (node.get(path) for path in ["/set", "/counter", "/store"])
    if not (values and counter and store):
        return None
    store = {entry["key"]: entry["value"] for entry in store["entries"]}
    return [sorted(values["values"], key=str), counter["value"], store]
