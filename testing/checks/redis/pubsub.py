"""Compares random pub/sub conversations of several clients, whose replies and messages do not pair with commands."""

import random
import sys
from contextlib import ExitStack

from commands import Command
from replies import Connection
from resp import Reply

CLIENTS = 3
STEPS_PER_SEED = 120
WORDS = {
    "C": (b"a", b"ab", b"b", b"", b"\xff\r\n", b"a*"),
    "P": (b"*", b"a*", b"?", b"[ab]", b"a\\*", b""),
    "M": (b"", b"m", b"\x00\r\n"),
}
# `C` is a channel, `P` a pattern and `M` a message. Commands that are joined by `;` are one pipeline.
TEMPLATES = (
    "SUBSCRIBE C | SUBSCRIBE C C | SUBSCRIBE | PSUBSCRIBE P | PSUBSCRIBE P P | SSUBSCRIBE C | SSUBSCRIBE C C | "
    "UNSUBSCRIBE | UNSUBSCRIBE C C | PUNSUBSCRIBE | PUNSUBSCRIBE P | SUNSUBSCRIBE | SUNSUBSCRIBE C | "
    "PUBLISH C M | PUBLISH C M | PUBLISH C M | PUBLISH C M | SPUBLISH C M | SPUBLISH C M | PUBLISH C | "
    "PUBSUB CHANNELS | PUBSUB CHANNELS P | PUBSUB SHARDCHANNELS P | PUBSUB NUMSUB | PUBSUB NUMSUB C C | "
    "PUBSUB SHARDNUMSUB C | PUBSUB NUMPAT | PING | PING M | PING M M | GET missing | RESET | MULTI ; RESET ; EXEC"
).split(" | ")
# Only for a client without subscriptions, because Redis 7.0 puts a client's own messages inside the reply of EXEC.
TRANSACTIONS = ("MULTI ; PUBLISH C M ; SPUBLISH C M ; EXEC", "MULTI ; PUBLISH C M ; DISCARD")
COMMANDS = {template.split()[0] for template in TEMPLATES}


def receive(client: Connection, commands: list[Command]) -> list[Reply]:
    """Returns all that the client receives up to the reply to a final PING."""
    received = client.pipeline([*commands, [b"PING", b"end"]])
    while (last := received[-1]).content != b"end" and last.content != [Reply("$", b"pong"), Reply("$", b"end")]:
        received.append(client.read())
    return received


def converse(client: Connection, commands: list[Command]) -> list[Reply]:
    """Returns the replies and messages that follow from the commands, without any order that is undefined."""
    normalized = []
    # A node publishes after the whole pipeline, so a client's own message can follow the first PING.
    for reply in receive(client, commands) + (receive(client, []) if commands else []):
        if not isinstance(reply.content, list) or not reply.content:
            normalized.append(reply)
        elif commands and commands[0][1:2] in ([b"CHANNELS"], [b"SHARDCHANNELS"]):
            normalized.append(Reply(reply.kind, sorted(reply.content)))
        elif commands and commands[0][-1].endswith(b"UNSUBSCRIBE") and len(reply.content) == 3:
            kind, name, count = reply.content
            normalized += [Reply(reply.kind, [kind, name]), count]
        else:
            normalized.append(reply)
    return sorted(normalized, key=repr)


def compare_pubsub(seed: int, redis_port: int, node_port: int) -> int:
    """Returns the number of commands, or exits at the first difference."""
    rng, sent = random.Random(seed), 0
    with ExitStack() as stack:
        ports = (redis_port, node_port)
        clients = [[stack.enter_context(Connection(port)) for port in ports] for _ in range(CLIENTS + 1)]
        for step in range(STEPS_PER_SEED):
            number = rng.randrange(CLIENTS + 1)
            publishing = (*TRANSACTIONS, *(template for template in TEMPLATES if "SUBSCRIBE" not in template))
            template = rng.choice(TEMPLATES if number < CLIENTS else publishing)
            commands = [
                [rng.choice(WORDS[word]) if word in WORDS else word.encode() for word in command.split()]
                for command in template.split(" ; ")
            ]
            sent += len(commands)
            for other in (number, *range(CLIENTS)):
                expected, actual = (converse(client, commands) for client in clients[other])
                if expected != actual:
                    heading = f"pub/sub seed {seed} differs at step {step}, client {other}: {commands or template}"
                    sys.exit(f"{heading}\nRedis:     {expected!r:.600}\nrumormill: {actual!r:.600}")
                commands = []
            if seed % 2 == 1 and (step == 0 or "RESET" in template):
                for client in (client for pair in clients for client in pair):
                    converse(client, [[b"HELLO", b"3"]])
        for client in (client for pair in clients for client in pair):
            converse(client, [[b"RESET"]])
    return sent
