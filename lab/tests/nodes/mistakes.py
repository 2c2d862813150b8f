"""A node with the beginner's mistake that its argument names."""

import json
import sys
from collections.abc import Callable, Generator
from decimal import Decimal
from itertools import count
from typing import Any

Body = dict[str, Any]
# Yields each request to a service, receives its reply, and returns the fields of the reply to the client.
Task = Generator[tuple[str, Body], Body, Body]

me = ""
nodes: list[str] = []
neighbours: list[str] = []
store: dict[int, int] = {}
logs: dict[str, list[int]] = {}
numbers = count()


def send(dest: str, body: Body) -> None:
    print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)


def request_id(_: str, body: Body) -> Body:
    return {"id": body["msg_id"]}


def rounded_id(_: str, __: Body) -> Body:
    """Prints the id as Go prints a float64."""
    return {"id": int(Decimal(repr(float(2**60 + (nodes.index(me) << 40) + next(numbers)))))}


def no_retry(src: str, body: Body) -> Body:
    if body["type"] == "read":
        return {"messages": list(store)}
    if (value := body["message"]) not in store:
        store[value] = value
        for peer in neighbours:
            if peer != src:
                sys.stderr.write(f"forwarding {value} to {peer}\n")
                send(peer, {"type": "broadcast", "message": value})
    return {}


def first_write(_: str, body: Body) -> Body:
    """Replicates a transaction's writes in reverse order."""
    for step in body["txn"]:
        if step[0] == "w":
            store[step[1]] = step[2]
        else:
            step[2] = store.get(step[1])
    if body["type"] == "txn":
        send(nodes[nodes.index(me) - 1], {"type": "copy", "txn": body["txn"][::-1]})
    return {"txn": body["txn"]}


def stale_read(_: str, body: Body) -> Task:
    while True:
        total = (yield "seq-kv", {"type": "read", "key": "sum"}).get("value", 0)
        if body["type"] == "read":
            return {"value": total}
        swap = {"type": "cas", "key": "sum", "from": total, "to": total + body["delta"], "create_if_not_exists": True}
        if (yield "seq-kv", swap)["type"] == "cas_ok":
            return {}


def endless_cas(_: str, __: Body) -> Task:
    yield "lin-kv", {"type": "write", "key": "sum", "value": 1}
    while True:
        yield "lin-kv", {"type": "cas", "key": "sum", "from": 0, "to": 2}


def no_cas(_: str, body: Body) -> Task:
    if body["type"] == "send":
        offset = (yield "lin-kv", {"type": "read", "key": body["key"]}).get("value", 0)
        yield "lin-kv", {"type": "write", "key": body["key"], "value": offset + 1}
        return {"offset": offset}
    return {"msgs": {}} if body["type"] == "poll" else {"offsets": {}}


def no_append(_: str, body: Body) -> Task:
    """Replaces the stored log, so every message gets offset 0."""
    while body["type"] == "send":
        log = (yield "lin-kv", {"type": "read", "key": body["key"]}).get("value", [])
        swap = {"type": "cas", "key": body["key"], "from": log, "to": [body["msg"]], "create_if_not_exists": True}
        if (yield "lin-kv", swap)["type"] == "cas_ok":
            return {"offset": 0}
    return {"msgs": {}} if body["type"] == "poll" else {"offsets": {}}


def late_poll(_: str, body: Body) -> Body:
    """Starts a poll after its offset, and logs each request as Maelstrom's Go library does."""
    sys.stderr.write(f"2030/01/01 10:00:00 Received {json.dumps(body)}\n")
    if body["type"] == "send":
        logs.setdefault(body["key"], []).append(body["msg"])
        return {"offset": len(logs[body["key"]]) - 1}
    if body["type"] == "poll":
        return {"msgs": {key: list(enumerate(logs.get(key, [])))[at + 1 :] for key, at in body["offsets"].items()}}
    return {"offsets": {}} if body["type"] == "list_committed_offsets" else {}


def handle(message: Body) -> Task:
    body = message["body"]
    nodes.extend(body.get("node_ids", []))
    neighbours.extend(body.get("topology", {}).get(me, []))
    handler: Callable[[str, Body], Body | Task] = globals()[sys.argv[1]]
    result = {} if body["type"] in ("init", "topology") else handler(message["src"], body)
    fields = result if isinstance(result, dict) else (yield from result)
    if "msg_id" in body:
        send(message["src"], {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"], **fields})
    return fields


waiting: dict[int, Task] = {}
for number, message in enumerate(map(json.loads, sys.stdin)):
    me, answered = message["dest"], message["body"].get("in_reply_to")
    task = handle(message) if answered is None else waiting.pop(answered)
    try:
        service, request = next(task) if answered is None else task.send(message["body"])
    except StopIteration:
        continue
    waiting[number] = task
    send(service, {**request, "msg_id": number})
