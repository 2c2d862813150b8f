"""Nodes that a check has started, and how it asks them: a process on stdin and stdout, and a service on loopback."""

import json
import os
import resource
import subprocess
import tempfile
import threading
import time

import launcher
from launcher import free_ports

# A node that does not do what it should within so many seconds never will.
PATIENCE_S = 30
# No check needs a node for longer. One that hangs is killed, so that its reader sees an end.
LIFE_S = 600
# The reply to a request that may succeed later: a node that has just started asks its peers first.
LATER = 11
# One socket per reserved port, which can exceed the usual limit of 1,024 open files.
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)


class Failed(Exception):
    """What is wrong with a released version or with this one, in a sentence for the reader of the check."""


class Node(launcher.Process):
    """A program that runs until the end of a `with`, and whose log is kept for the case that it fails."""

    def start(self):
        self.asked = 0
        self.log = tempfile.TemporaryFile("w+", errors="replace")
        self.popen |= {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": self.log}
        super().start()
        self.end_of_life = threading.Timer(LIFE_S, self.process.kill)
        self.end_of_life.daemon = True
        self.end_of_life.start()
        try:
            self.join()
        except BaseException:
            self.kill()
            raise

    def kill(self):
        self.end_of_life.cancel()
        super().kill()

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


class Service(Node, launcher.Service):
    """`rumormill-net`: clients come over HTTP, and other nodes over QUIC."""

    def __init__(self, program, directory, name, address, options=()):
        self.program, self.directory = program, directory
        # A node without seeds is the first of its cluster, or has its data.
        has_seeds = any(str(option).startswith("--join") for option in options)
        variables = {} if has_seeds else {"RUMORMILL_EXPECT_MEMBERS": "1"}
        options = ["--data-dir", directory or "off", *options]
        super().__init__(program, name, address, f"127.0.0.1:{free_ports(1)[0]}", options, variables)

    def join(self):
        end = time.monotonic() + PATIENCE_S
        while self.get("/health", default={}).get("status") != "ok":
            if self.process.poll() is not None or time.monotonic() > end:
                raise self.failed("does not become a member")
            time.sleep(0.05)

    def http(self, method, path, body=None):
        return super().http(method, path, body, PATIENCE_S)

    def get(self, path, default=None):
        """The answer as JSON. The default stands for an answer that is an error, or that does not come."""
        status, text = self.http("GET", path)
        return json.loads(text) if status == 200 else default

    def reply(self, line):
        status, text = self.http("POST", "/lines", line)
        if status != 200:
            raise self.failed(f"answers {status} {text} to {line.decode()}")
        return json.loads(text)["body"]
