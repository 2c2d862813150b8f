#!/usr/bin/env python3
"""Challenges 3d and 3e: a tree with the first node as the parent of all others, so a value needs two hops.

Every 100 ms, a node sends each neighbour the values that the neighbour has not acknowledged.
"""
from node import Node

node, values, known = Node(), set(), {}


@node.on("read")
def read(_, __):
    return {"messages": list(values)}


@node.on("broadcast")
def broadcast(_, body):
    values.add(body["message"])


@node.on("stored")
def stored(sender, body):
    known.setdefault(sender, set()).update(body["values"])


@node.on("batch")
def batch(sender, body):
    stored(sender, body)
    values.update(body["values"])
    node.send(sender, {"type": "stored", "values": body["values"]})


def send_batches():
    for neighbour in node.ids[1:] if node.id == node.ids[0] else node.ids[:1]:
        if missing := values - known.get(neighbour, set()):
            node.send(neighbour, {"type": "batch", "values": list(missing)})


node.every(0.1, send_batches)
node.run()
