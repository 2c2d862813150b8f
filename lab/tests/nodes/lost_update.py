"""A counter that reads its total from seq-kv and writes it back, and so loses increments."""

import json
import sys

pending = {}


def send(src, dest, **body):
    print(json.dumps({"src": src, "dest": dest, "body": body}), flush=True)


for number, message in enumerate(map(json.loads, sys.stdin)):
    me, body = message["dest"], message["body"]
    if body["type"] == "init":
        send(me, message["src"], type="init_ok", in_reply_to=body["msg_id"])
    elif message["src"] != "seq-kv":
        pending[number] = message
        send(me, "seq-kv", type="read", key="total", msg_id=number)
    elif asked := pending.pop(body["in_reply_to"], None):
        request, total = asked["body"], body.get("value", 0)
        if request["type"] == "add":
            send(me, "seq-kv", type="write", key="total", value=total + request["delta"], msg_id=number)
        more = {"value": total} if request["type"] == "read" else {}
        send(me, asked["src"], type=request["type"] + "_ok", in_reply_to=request["msg_id"], **more)
