#!/usr/bin/env python3
"""Challenge 3c: as the flood, but each message is sent again until the neighbour has acknowledged it."""
import threading

from node import Node

node, neighbours, values = Node(), [], set()


@node.on("topology")
def topology(_, body):
    neighbours[:] = body["topology"][node.id]


@node.on("read")
def read(_, __):
    return {"messages": list(values)}


def deliver(neighbour, value):
    while node.ask(neighbour, {"type": "broadcast", "message": value}) is None:
        pass


@node.on("broadcast")
def broadcast(sender, body):
    with node.lock:
        is_new = body["message"] not in values
        values.add(body["message"])
    # A restarted node receives no topology.
    for neighbour in (neighbours or node.ids) if is_new else []:
        if neighbour not in (sender, node.id):
            threading.Thread(target=deliver, args=(neighbour, body["message"]), daemon=True).start()


node.run()
