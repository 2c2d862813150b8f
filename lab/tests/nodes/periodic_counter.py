"""A correct counter that sends its totals to its peers twice a second, without end, as the exercise teaches."""

import json
import sys
import threading
import time
from typing import Any

lock = threading.Lock()
me = ""
peers: list[str] = []
totals: dict[str, int] = {}


def send(dest: str, **body: Any) -> None:
    print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)


def gossip() -> None:
    while True:
        time.sleep(0.5)
        with lock:
            for peer in peers:
                send(peer, type="totals", totals=totals)


threading.Thread(target=gossip, daemon=True).start()
for message in map(json.loads, sys.stdin):
    body = message["body"]
    with lock:
        if body["type"] == "totals":
            for node, total in body["totals"].items():
                totals[node] = max(total, totals.get(node, 0))
            continue

        if body["type"] == "init":
            me = body["node_id"]
            peers = [node for node in body["node_ids"] if node != me]
        elif body["type"] == "add":
            totals[me] = totals.get(me, 0) + body["delta"]

        fields = {"value": sum(totals.values())} if body["type"] == "read" else {}
        send(message["src"], type=body["type"] + "_ok", in_reply_to=body["msg_id"], **fields)
