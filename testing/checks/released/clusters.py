"""Clusters of nodes of a released version and of this one. All nodes have to come to hold the same."""

import json
import shutil
import subprocess
import tempfile
import time
from contextlib import ExitStack

from nodes import PATIENCE_S, Failed, Service, free_ports
from programs import ROOT

STRATEGIES = ["rumor", "relay"]
WORKLOADS = {"g-set": ["--values", "mixed"], "pn-counter": [], "kv": ["--values", "mixed", "--delete-share", "0.3"]}
# A node of this version and a released one are killed, and start again with their data.
FAULTS = "1 kill n1\n2 restart n1\n2.5 kill n4\n3.5 restart n4\n"


def check_processes(ours, theirs, strategy, workload):
    """Five processes, of which two are released ones. The lab asks them, kills some, and judges."""
    results = theirs / "lab" / f"{strategy}-{workload}"
    shutil.rmtree(results, ignore_errors=True)
    results.mkdir(parents=True)
    (results / "schedule").write_text(FAULTS)
    run = ["--workload", workload, *WORKLOADS[workload], "--node-count", "5", "--rate", "20", "--latency", "10"]
    run += ["--time-limit", "4", "--schedule", results / "schedule", "--disk", "--results", results]
    run += ["--recovery", "12", "--seed", "0"]
    # With its interval known, a cluster that does not fall silent is wrong as well.
    options = ["--strategy", strategy, "--workload", workload]
    run += ["--interval", "460", "--bin", ours / "rumormill"]
    # Blanks part this argument, and the path of the checkout may have some.
    released = (theirs / "rumormill").relative_to(ROOT)
    run += ["--bin-for", " ".join([f"n3,n4={released}", *options]), "--", *options]
    done = subprocess.run([ours / "rumormill-lab", "test", *run], cwd=ROOT, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failed(f"n3 and n4 are released nodes, the others are of this checkout\n{done.stdout}{done.stderr}")


def check_services(ours, theirs, strategy):
    """Three services, of which two are released ones. Clients write to all of them. Both are upgraded in turn."""
    # A released node founds the cluster: a cluster of only new nodes may switch to a level that released ones cannot join.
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


def check_named(ours, theirs, released, strategy, knows_names):
    """Five services, of which the first are released ones, so a released one may be the relay. Counters and sets by name, and keys that expire,
    work at the new ones; the released ones hold all of it. In the end a new one is replaced by a released one.
    A release that `knows_names` serves named counters and sets; an older one shows their reserved keys."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))
        names = [f"n{at}" for at in range(1, 6)]
        addresses = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(5))}

        def start(name, program):
            joins = [f"--join={names[0]}@{addresses[names[0]]}"] if name != names[0] else []
            options = ["--strategy", strategy, *joins]
            return stack.enter_context(Service(program / "rumormill-net", folder, name, addresses[name], options))

        nodes = [start(name, theirs if at < released else ours) for at, name in enumerate(names)]
        new = nodes[released:]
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
        total, cells = len(new) * (len(new) + 1) // 2 + 10 * len(new), 3 * len(new)
        shown = [0 if knows_names else cells] * released + [0] * len(new)
        agree(nodes, lambda node: len(raw(node)) == shown[nodes.index(node)], "the keys of counters and sets")
        # Whoever adds while another one removes wins, so first all have to know of it.
        agree(nodes, is_settled, "that all agree")
        new[0].ask({"type": "set_remove", "set": "days", "element": "gone"})
        cells -= len(new)

        def shows_all(node):
            if node in nodes[:released] and not knows_names:
                counted = sum(value for key, value in raw(node).items() if key.startswith("\ufdd0cjobs\ufdd0"))
                return counted == total and len(raw(node)) == cells
            days = node.ask({"type": "set_read", "set": "days"}).get("value", [])
            counted = node.ask({"type": "counter_read", "counter": "jobs"}).get("value")
            return counted == total and sorted(days) == [node.name for node in new]

        agree(nodes, shows_all, "all that was counted and added, and nothing that was removed")
        agree(nodes, lambda node: not any("here" in key for key in store(node)), "no key whose time is over")
        nodes[-1].kill()
        nodes[-1] = start(names[-1], theirs)
        released = 5
        agree(nodes[-1:], shows_all, "all of it, with a released version and the data of the new one")
        agree(nodes, is_settled, "that all agree, so that it is silent")


def is_settled(node):
    return node.get("/stats", default={}).get("settled") == 1


def store(node):
    entries = (node.get("/store?limit=100") or {"entries": []})["entries"]
    return {str(entry["key"]): entry["value"] for entry in entries}


def raw(node):
    """The reserved keys, as a released node shows them."""
    return {key: value for key, value in store(node).items() if key.startswith("\ufdd0")}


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
