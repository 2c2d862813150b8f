"""Data directories of released versions.

Each folder of `VERSION/data` has those of one cluster, and the file `shows`. Its first line says how the nodes are
started. Each other line is a question, and what all nodes answer.
"""

import hashlib
import json
import shutil
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from launcher import free_ports
from nodes import PATIENCE_S, Process, Service

TEXTS = ["hello", "grüße ✓", 'a "quoted" \\ text\n', ""]
INTEGERS = [1, 2, 3, -(2**63), 2**63 - 1]
# The options and the members of each cluster. Only n1 runs. Where it has waited for n2, its log still has the deletion.
PROCESSES = {
    "alone": ([], ["n1"]),
    "pair": ([], ["n1", "n2"]),
    "relay": (["--strategy", "relay"], ["n1", "n2"]),
    "small": (["--capacity-profile", "small"], ["n1", "n2"]),
    "long": ([], ["n1"]),
    "members": ([], ["n1"]),
    "twice": ([], ["n1", "n2"]),
    "named": ([], ["n1"]),
    "keyspace": (["--feature-level", "2"], ["n1"]),
}
INSTANCES = 66
EVICTING = ["--forget-after", "60"]
KEY_NOT_FOUND = 20
# The key, its value and the element that `change` writes.
NEW = "after the upgrade"
# What a new record asks, and the fields of the reply that have to stay. Older records have their own questions.
QUESTIONS = [
    ({"type": "digest_sync", "remote_digest": "0", "remote_messages": None}, ["local_messages"]),
    ({"type": "gossip_status"}, ["local_value"]),
    *(({"type": "kv_read", "key": key}, ["value", "ts", "code"]) for key in ["lamp", 7, "gone", "old", 0, 49]),
    ({"type": "members"}, ["members"]),
    *(({"type": "kv_read", "key": key}, ["value", "code"]) for key in ["lease", "brief", "large"]),
    *(({"type": "kv_read", "key": f"of/i{number}"}, ["value", "ts", "code"]) for number in [0, 1, 2, INSTANCES - 1]),
    *(({"type": "counter_read", "counter": name}, ["value", "code"]) for name in ["jobs", "reset", "starts"]),
    ({"type": "set_read", "set": "days"}, ["value", "code"]),
]


def write(folder, programs):
    """Writes data directories of all kinds with these programs, and kills the nodes."""
    for name, (options, members) in PROCESSES.items():
        with Process(programs / "rumormill", folder / name, "n1", members, options) as node:
            fill(node)
            if name == "long":
                # So many changes that the log is summarized.
                for first in range(1_000, 41_000, 500):
                    do(node, type="gossip_sync", messages=list(range(first, first + 500)))
                for number in range(2_000):
                    do(node, type="write", key=number % 50, value=number)
            if name in ("named", "keyspace"):
                fill_named(node)
            if name == "members":
                do(node, type="join", node_id="n9")
                do(node, type="join", node_id="n8")
                do(node, type="remove", node_id="n8")
        if name == "twice":
            with Process(programs / "rumormill", folder / name, "n1", members, options) as node:
                do(node, type="add", delta=100)
        record(folder / name, {"program": "rumormill", "options": options, "members": members}, programs)
    write_pair(folder / "service", programs)
    write_departed(folder / "departed", programs)
    write_kept(folder / "kept", programs)


def write_kept(folder: Path, programs: Path) -> None:
    """Writes the directory of a full node with tombstones beyond its capacity. They must still reject older writes."""
    options, deleted = ["--max-keys", "64"], [f"deleted/{number}" for number in range(12)]
    with Process(programs / "rumormill", folder, "n1", ["n1"], options) as node:
        fill(node)
        for key in deleted:
            do(node, type="write", key=key, value="x")
            do(node, type="kv_delete", key=key)
        # `fill` has written three keys.
        for key in [*range(60), "spare"]:
            do(node, type="write", key=key, value=key)
    questions = [*QUESTIONS, *(({"type": "kv_read", "key": key}, ["value", "ts"]) for key in range(60))]
    # A full store would reject the older writes for another reason.
    questions.append(({"type": "kv_delete", "key": "spare"}, ["type"]))
    for key in deleted:
        questions.append(({"type": "kv_merge", "entries": {key: {"value": "late", "ts": 1.5}}}, ["updated"]))
        questions.append(({"type": "kv_read", "key": key}, ["value", "code"]))
    record(folder, {"program": "rumormill", "options": options, "members": ["n1"]}, programs, questions)


def write_pair(folder: Path, programs: Path) -> None:
    """Writes the directories of two services."""
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    with Service(programs / "rumormill-net", folder, "n1", first) as one:
        with Service(programs / "rumormill-net", folder, "n2", second, ["--join", f"n1@{first}"]) as two:
            fill(one)
            fill_named(one)
            do(two, type="write", key="lamp", value="on again")
            wait_for(two, {"type": "gossip_status"}, {"local_value": 42})
            wait_for(one, {"type": "kv_read", "key": "lamp"}, {"value": "on again"})
            wait_for(two, {"type": "kv_read", "key": "lease"}, {"value": "held"})
            # A node notes where the others are a little later than it knows it.
            end = time.monotonic() + PATIENCE_S
            while not all(len(addresses(folder / node.name)) == 2 for node in [one, two]):
                if time.monotonic() > end:
                    raise one.failed("and n2 have not noted each other's addresses")
                time.sleep(0.05)
    record(folder, {"program": "rumormill-net", "options": [], "members": ["n1", "n2"]}, programs)


def write_departed(folder: Path, programs: Path) -> None:
    """Writes the directory of a service with the data of departed instances, named data and a 60 kB value."""
    program, address = programs / "rumormill-net", f"127.0.0.1:{free_ports(1)[0]}"
    with Service(program, folder, "n1", address, EVICTING) as node, tempfile.TemporaryDirectory() as disks:
        fill(node)
        for number in range(INSTANCES):
            options = [*EVICTING, f"--join=n1@{address}"]
            with Service(program, disks, f"i{number}", f"127.0.0.1:{free_ports(1)[0]}", options) as instance:
                do(instance, type="write", key=f"of/i{number}", value=number)
                do(instance, type="counter_add", counter="starts", delta=1)
                wait_for(node, {"type": "counter_read", "counter": "starts"}, {"value": number + 1})
                do(instance, type="leave")
                wait_for(node, {"type": "members"}, {"members": ["n1"]})
        do(node, type="kv_delete", key="of/i1")
        do(node, type="write", key="of/i2", value="overwritten")
        do(node, type="write", key="large", value="".join(f"{number:05} " for number in range(10_000)))
        fill_named(node)
    record(folder, {"program": "rumormill-net", "options": EVICTING, "members": ["n1"]}, programs)


def fill_named(node: Process | Service) -> None:
    """Writes named counters, a named set and keys with a ttl. `brief` expires only after the next start."""
    for counter, delta in [("jobs", 50), ("jobs", -8), ("reset", 5)]:
        do(node, type="counter_add", counter=counter, delta=delta)
    do(node, type="counter_delete", counter="reset")
    for element in ["monday", 2, "gone"]:
        do(node, type="set_add", set="days", element=element)
    do(node, type="set_remove", set="days", element="gone")
    do(node, type="kv_write", key="lease", value="held", ttl=30 * 365 * 86_400)
    do(node, type="kv_write", key="brief", value="held", ttl=3)


def fill(node):
    for value in INTEGERS + TEXTS:
        do(node, type="broadcast", message=value)
    do(node, type="add", delta=50)
    do(node, type="add", delta=-8)
    for key, value in [("lamp", "on"), (7, "seven"), ("lamp", "off"), ("gone", "x")]:
        do(node, type="write", key=key, value=value)
    do(node, type="kv_delete", key="gone")
    do(node, type="kv_merge", entries={"old": {"value": 5, "ts": 1.5}})


def do(node, **body):
    reply = node.ask(body)
    if reply["type"] != f"{body['type']}_ok":
        raise node.failed(f"answers {reply} to {body}")


def record(folder, start, programs, questions=QUESTIONS):
    """Notes what the nodes of a cluster show after a start."""
    with started(folder, start, programs) as nodes:
        wait_for(nodes[0], {"type": "kv_read", "key": "brief"}, {"code": KEY_NOT_FOUND})
        lines = [start]
        for question, fields in questions:
            reply = nodes[0].ask(question)
            lines.append([question, shown(reply, [field for field in fields if field in reply])])
    (folder / "shows").write_text("".join(json.dumps(line, ensure_ascii=False) + "\n" for line in lines))


def recorded(folder):
    """How the nodes of a cluster are started, and the questions with their answers."""
    start, *answers = map(json.loads, (folder / "shows").read_text().splitlines())
    # The changelog's step for a level that no longer exists.
    if start["options"] == ["--feature-level", "1"]:
        start["options"] = ["--feature-level", "2"]
    return start, answers


def check(folder, programs):
    """The nodes of a cluster have to show what was recorded, to hand it on to a new member, and to take changes."""
    start, answers = recorded(folder)
    with started(folder, start, programs) as nodes:
        for node in nodes:
            for question, expected in answers:
                wait_for(node, question, expected)
        if start["program"] == "rumormill":
            return change(nodes, answers)
        first, address = nodes[0], f"127.0.0.1:{free_ports(1)[0]}"
        join = f"--join={first.name}@{first.address}"
        with Service(first.program, first.directory, "n3", address, [join]) as new:
            for question, expected in answers:
                if question["type"] != "members":
                    wait_for(new, question, expected)
            change([*nodes, new], answers)


def change(nodes, answers):
    """Deletes the recorded keys at the first node, and changes all data types. All nodes have to hear of it."""
    reads = [question for question, expected in answers if question["type"] == "kv_read" and "value" in expected]
    for question in reads:
        do(nodes[0], type="kv_delete", key=question["key"])
    new, of_set, of_counter = NEW, QUESTIONS[0][0], {"type": "gossip_status"}
    values, counter = nodes[0].ask(of_set)["local_messages"], nodes[0].ask(of_counter)["local_value"]
    do(nodes[0], type="broadcast", message=new)
    do(nodes[0], type="add", delta=1)
    do(nodes[0], type="write", key=new, value=new)
    for node in nodes:
        for question in reads:
            wait_for(node, question, {"code": KEY_NOT_FOUND})
        wait_for(node, of_set, {"local_messages": plain([*values, new])})
        wait_for(node, of_counter, {"local_value": counter + 1})
        wait_for(node, {"type": "kv_read", "key": new}, {"value": new})


@contextmanager
def started(folder, start, programs):
    """The nodes of a cluster that have data, on copies of their directories."""
    with ExitStack() as stack:
        copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))) / "data"
        shutil.copytree(folder, copy)
        names = sorted(path.name for path in copy.iterdir() if path.is_dir())
        program, options, nodes = programs / start["program"], start["options"], []
        if start["program"] == "rumormill-net":
            for name, address in moved(copy, names).items():
                nodes.append(stack.enter_context(Service(program, copy, name, address, options)))
        else:
            for name in names:
                nodes.append(stack.enter_context(Process(program, copy, name, start["members"], options)))
        yield nodes


def moved(copy, names):
    """Gives each node a free port. That of its directory may belong to a node of the user by now."""
    old = addresses(copy / names[0])
    new = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)))}
    for file in copy.glob("*/addresses.json"):
        text = file.read_text()
        for name in names:
            text = text.replace(f'"{old[name]}"', f'"{new[name]}"')
        file.write_text(text)
    return new


def addresses(directory):
    """Where the service was that wrote a directory, and where it knew the others."""
    file = directory / "addresses.json"
    return {entry["name"]: entry["addresses"][0] for entry in json.loads(file.read_text())} if file.exists() else {}


def wait_for(node, question, expected):
    """Asks until the reply has what is expected, because a node may have to hear of it first."""
    end = time.monotonic() + PATIENCE_S
    while (reply := shown(node.ask(question), expected)) != expected:
        if time.monotonic() > end:
            raise node.failed(f"answers {question} with {reply}, and not with {expected}")
        time.sleep(0.05)


def shown(reply, fields):
    """These fields of a reply, without what the order or the time decides."""
    return {field: plain(reply.get(field)) for field in fields}


def plain(value):
    """A list in order, the names of members, and the hash of what is too long for a person."""
    if isinstance(value, str) and len(value) >= 1_000:
        return f"{len(value)} characters, {hashlib.sha256(value.encode()).hexdigest()}"
    if not isinstance(value, list | dict):
        return value
    ordered = sorted(value, key=json.dumps)
    text = json.dumps(ordered)
    return ordered if len(text) < 1_000 else f"{len(ordered)} values, {hashlib.sha256(text.encode()).hexdigest()}"
