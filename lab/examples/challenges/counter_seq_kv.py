#!/usr/bin/env python3
"""Challenge 4: a grow-only counter. Each node keeps its own sum under its name in `seq-kv`, and reads those of all.

Reads of `seq-kv` may be old, so a read first writes a new value, which advances the node to the newest state. Writing
the same value again would not.
"""
import uuid

from node import Node

node, own = Node(), [0]


@node.on("add")
def add(_, body):
    with node.lock:
        own[0] += body["delta"]
    store()


def store():
    # Two writes may overtake each other on their way, so the sum is looked at again.
    written = None
    while written != own[0]:
        value = own[0]
        reply = node.ask("seq-kv", {"type": "write", "key": node.id, "value": value})
        written = value if reply else None


@node.on("read")
def read(_, __):
    while node.ask("seq-kv", {"type": "write", "key": "read by " + node.id, "value": uuid.uuid4().hex}) is None:
        pass
    total = 0
    for other in node.ids:
        reply = None
        while reply is None:
            reply = node.ask("seq-kv", {"type": "read", "key": other})
        total += reply.get("value", 0)
    return {"value": total}


node.run()
