#!/usr/bin/env python3
"""A node. It reads one message per line from stdin and writes one per line to stdout.

Each type of request has a handler below, decorated with @on. Print to stderr for debugging:
print("…", file=sys.stderr). The lab saves that output.
"""

import json
import sys
import threading

node_id = None  # this node's id, from init
node_ids = []  # the ids of all nodes, including this one

handlers = {}  # functions by type of request
callbacks = {}  # the reply callback of each pending request
lock = threading.RLock()  # only one function runs at a time
next_id = 0  # exercises number all messages of a node from 0


def on(kind):
    """Marks the function that handles requests of this type."""

    def mark(function):
        handlers[kind] = function
        return function

    return mark


def send(dest, body):
    """Sends a message without waiting for a reply."""
    global next_id
    print(json.dumps({"src": node_id, "dest": dest, "body": {**body, "msg_id": next_id}}), flush=True)
    next_id += 1


def reply(message, body):
    """Answers a request."""
    send(message["src"], {**body, "in_reply_to": message["body"]["msg_id"]})


def request(dest, body, then):
    """Sends a request to a node, or a service such as "seq-kv". `then` gets the reply's body, if one arrives.

    Do not wait for it here: the reply is only read when the current function has returned.
    """
    callbacks[next_id] = then
    send(dest, body)


def later(seconds, function, *args):
    """Calls a function after a delay, for example to retry a request that got no reply."""

    def run():
        with lock:
            function(*args)

    timer = threading.Timer(seconds, run)
    timer.daemon = True
    timer.start()


@on("init")
def init(message):
    global node_id, node_ids
    node_id, node_ids = message["body"]["node_id"], message["body"]["node_ids"]
    reply(message, {"type": "init_ok"})


@on("echo")
def echo(message):
    reply(message, {"type": "echo_ok", "echo": message["body"]["echo"]})


for line in sys.stdin:
    message = json.loads(line)
    with lock:
        if "in_reply_to" in message["body"]:
            then = callbacks.pop(message["body"]["in_reply_to"], None)
            if then:
                then(message["body"])
        elif message["body"]["type"] in handlers:
            handlers[message["body"]["type"]](message)
        else:
            kind = message["body"]["type"]
            sys.exit(f'No function handles "{kind}": write one below @on("{kind}")')
