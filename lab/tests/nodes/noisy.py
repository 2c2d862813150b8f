"""Sends each value to all peers, as often as its argument says. n0 also prints lines that are hard to display."""

import json
import sys

seen = set()


def send(src, dest, **body):
    print(json.dumps({"src": src, "dest": dest, "body": body}), flush=True)


for message in map(json.loads, sys.stdin):
    me, body = message["dest"], message["body"]
    if body["type"] == "init":
        peers = [node for node in body["node_ids"] if node != me]
    if body["type"] == "topology" and me == "n0":
        send(me, "n1", type="</script><!--<img src=x onerror=fail()>%3C")
        send(me, "n1", type={"toString": 1}, in_reply_to={"toString": 1})
        send(me, "n1", type="long", text="x" * (1 << 20))
        sys.stderr.write("debug </script><img src=x>%3C\t\x1b\n")
        sys.stdout.buffer.write(b"raw \x1b\r\t\x00\xff\xe2\x80\xae\n")
    if "message" in body:
        seen.add(body["message"])
    if body["type"] == "broadcast":
        for peer in peers * int(sys.argv[1]):
            send(me, peer, type="push", message=body["message"])
    if "msg_id" in body:
        more = {"messages": list(seen)} if body["type"] == "read" else {}
        send(me, message["src"], type=body["type"] + "_ok", in_reply_to=body["msg_id"], **more)
