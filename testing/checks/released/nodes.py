"""Nodes that a check has started, and how it asks them: a process on stdin and stdout, and a service on loopback."""

import http.client
import itertools
import json
import os
import random
import resource
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path

# A node that does not do what it should within so many seconds never will.
PATIENCE_S = 30
# No check needs a node for longer. One that hangs is killed, so that its reader sees an end.
LIFE_S = 600
SECRET = "a secret that only these checks use"
# The reply to a request that may succeed later: a node that has just started asks its peers first.
LATER = 11
# Below the ports that the system assigns, so that no connection takes one while its node starts or restarts.
PORTS = range(23_000, 32_000)
NEXT_PORT = itertools.count(random.randrange(len(PORTS)))
# One socket per reserved port, which can exceed the usual limit of 1,024 open files.
RESERVATIONS = []
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)


class Failed(Exception):
    """What is wrong with a released version or with this one, in a sentence for the reader of the check."""


class Node:
    """A program that runs until the end of a `with`, and whose log is kept for the case that it fails."""

    def __init__(self, name, command, variables=None):
        self.name, self.asked = name, 0
        self.log = tempfile.TemporaryFile("w+", errors="replace")
        clean = {key: value for key, value in os.environ.items() if not key.startswith("RUMORMILL_")}
        environment = {**clean, "RUMORMILL_SECRET": SECRET, **(variables or {})}
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=self.log, env=environment)
        self.end_of_life = threading.Timer(LIFE_S, self.process.kill)
        self.end_of_life.daemon = True
        self.end_of_life.start()
        try:
            self.join()
        except BaseException:
            self.kill()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def kill(self):
        """As a power cut does: the node has no time to write anything."""
        self.end_of_life.cancel()
        self.process.kill()
        self.process.wait()

    def logged(self):
        """The log so far. Reading it does not move the position at which the node writes."""
        return os.pread(self.log.fileno(), 1 << 24, 0).decode(errors="replace")

    def failed(self, what):
        self.kill()
        # The log may show bytes that a node did not understand.
        log = "".join(sign if sign.isprintable() or sign == "\n" else "·" for sign in self.logged()[-1_000:])
        return Failed(f"{self.name} {what}\n{log}".rstrip())

    def ask(self, body):
        """The body of the reply to a request of docs/node.md. A refusal for now is no reply yet."""
        end = time.monotonic() + PATIENCE_S
        while True:
            self.asked += 1
            message = {"src": "check", "dest": self.name, "body": {**body, "msg_id": self.asked}}
            reply = self.reply(json.dumps(message).encode() + b"\n")
            if reply.get("code") != LATER or time.monotonic() > end:
                return reply
            time.sleep(0.05)


class Process(Node):
    """`rumormill`: one line is one message."""

    def __init__(self, program, directory, name, members, options=()):
        self.members = members
        super().__init__(name, [program, "--data-dir", directory, *options])

    def join(self):
        reply = self.ask({"type": "init", "node_id": self.name, "node_ids": self.members})
        if reply["type"] != "init_ok":
            raise self.failed(f"does not start: {reply}")

    def reply(self, line):
        try:
            self.process.stdin.write(line)
            self.process.stdin.flush()
        except BrokenPipeError:
            raise self.failed("has ended") from None
        for line in self.process.stdout:
            body = json.loads(line)["body"]
            if body.get("in_reply_to") == self.asked:
                return body
        raise self.failed("has ended")


class Service(Node):
    """`rumormill-net`: clients come over HTTP, and other nodes over QUIC."""

    def __init__(self, program, directory, name, address, options=()):
        self.program, self.directory, self.address = program, directory, address
        self.port = free_ports(1)[0]
        command = [program, "--data-dir", directory or "off", "--name", name, "--listen", address]
        # A node without seeds is the first of its cluster, or has its data.
        has_seeds = any(str(option).startswith("--join") for option in options)
        variables = {} if has_seeds else {"RUMORMILL_EXPECT_MEMBERS": "1"}
        super().__init__(name, [*command, "--http", f"127.0.0.1:{self.port}", *options], variables)

    def join(self):
        end = time.monotonic() + PATIENCE_S
        while self.get("/health", default={}).get("status") != "ok":
            if self.process.poll() is not None or time.monotonic() > end:
                raise self.failed("does not become a member")
            time.sleep(0.05)

    def http(self, method, path, body=None):
        """The status and the text of the answer. Without an answer there is no status."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_S)
        try:
            connection.request(method, path, body)
            answer = connection.getresponse()
            return answer.status, answer.read()
        except (OSError, http.client.HTTPException) as why:
            return None, str(why)
        finally:
            connection.close()

    def get(self, path, default=None):
        """The answer as JSON. The default stands for an answer that is an error, or that does not come."""
        status, text = self.http("GET", path)
        return json.loads(text) if status == 200 else default

    def reply(self, line):
        status, text = self.http("POST", "/lines", line)
        if status != 200:
            raise self.failed(f"answers {status} {text} to {line.decode()}")
        return json.loads(text)["body"]


def free_ports(count):
    """Reserves loopback ports for TCP or UDP until this process exits.

    A bound TCP socket keeps each number from all other checks and runs. It does not listen, so Linux lets a node bind
    the port with SO_REUSEADDR. UDP ports are only looked up: a child that another thread is starting would inherit a
    probing socket, and could still have it when the node binds.
    """
    tables = [table.read_text().splitlines()[1:] for table in Path("/proc/net").glob("udp*")]
    used_for_udp = {int(line.split()[1].rpartition(":")[2], 16) for table in tables for line in table}
    ports = []
    for _ in PORTS:
        if len(ports) == count:
            return ports
        port = PORTS[next(NEXT_PORT) % len(PORTS)]
        if port in used_for_udp:
            continue
        reservation = socket.socket()
        try:
            reservation.bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
            continue
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        RESERVATIONS.append(reservation)
        ports.append(port)
    raise Failed(f"loopback has no free port in {PORTS}")
