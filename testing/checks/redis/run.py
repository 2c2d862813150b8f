#!/usr/bin/env python3
"""Sends the same random commands to a node and to Debian's redis-server, and compares the replies and error texts.

    testing/checks/redis/run.py                       the seeds of the gate
    testing/checks/redis/run.py --seeds 500           the campaign
    testing/checks/redis/run.py --first 7 --seeds 1   repeats one seed

Even seeds use RESP2 and odd seeds RESP3. Every fifth seed uses a node with a data directory. The script starts all
servers itself. commands.py explains how to add a command, and scripts.py has the Lua scripts.
"""

import argparse
import re
import shutil
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "harness"))

import migration
from commands import Command, Generator, covered_commands
from launcher import REDIS, RUMORMILL, Product, Service, run_server
from limits import compare_limits
from pubsub import COMMANDS as PUBSUB_COMMANDS
from pubsub import compare_pubsub
from replies import Connection, is_equivalent
from resp import Reply
from scripts import compare_scripts
from server import COVERED, compare_server

ROOT = Path(__file__).resolve().parents[3]
GATE_SEEDS = 20
STEPS_PER_SEED = 300
COMMANDS_SHOWN = 12
# Rows of the command table in docs/reference/redis.md whose replies describe the server, or which need a script.
UNCOMPARED_ROWS = ("transactions", "connection", "server", "scripts")


def documented_commands() -> set[str]:
    page = (ROOT / "docs/reference/redis.md").read_text()
    table = page.partition("| group | commands |\n")[2].partition("\n\n")[0]
    rows = [row for row in table.splitlines() if not row.removeprefix("| ").startswith(UNCOMPARED_ROWS)]
    return set(re.findall(r"`([A-Z]+)\b", "\n".join(rows)))


def difference(seed: int, sent: list[Command], expected: Reply, actual: Reply) -> str:
    last = ("  " + " ".join(repr(word[:30])[1:] for word in command) for command in sent[-COMMANDS_SHOWN:])
    heading = f"seed {seed} differs at command {len(sent)}, the last of these:"
    return "\n".join([heading, *last, f"Redis:     {expected!r:.400}", f"rumormill: {actual!r:.400}"])


def compare(seed: int, redis: Connection, node: Connection) -> int:
    """Returns the number of commands, or exits at the first difference."""
    for connection in (redis, node):
        replies = connection.pipeline([[b"FLUSHALL"], [b"HELLO", b"%d" % (2 + seed % 2)]])
        if any(reply.kind == "-" for reply in replies):
            sys.exit(f"seed {seed}: the setup failed: {replies}")
    began = time.monotonic()
    sent: list[Command] = []
    for step in Generator(seed).steps(STEPS_PER_SEED):
        queued: list[bytes] = []
        for command, expected, actual in zip(
            step.commands, redis.run(step.commands), node.run(step.commands), strict=True
        ):
            sent.append(command)
            if not is_equivalent(command[0], expected, actual, queued, time.monotonic() - began):
                sys.exit(difference(seed, sent, expected, actual))
            if expected == Reply("+", b"QUEUED"):
                queued.append(command[0])
        if step.pause_s:
            time.sleep(step.pause_s)
    others = [compare_scripts(seed, redis, node), compare_server(redis, node)]
    if differences := [text for _, texts in others for text in texts]:
        sys.exit("\n".join(differences))
    return len(sent) + sum(count for count, _ in others)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=GATE_SEEDS, help="the number of seeds (default: %(default)s)")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--program", type=Path, default=ROOT / "target/debug/rumormill-net")
    options = parser.parse_args()
    if not shutil.which("redis-server") or not options.program.is_file():
        parser.error(f"this check needs redis-server and {options.program}")
    documented = documented_commands()
    if not documented:
        sys.exit("docs/reference/redis.md has no table of commands")
    if missing := documented - covered_commands() - COVERED - PUBSUB_COMMANDS:
        sys.exit(f"commands.py has no template for {', '.join(sorted(missing))}, which docs/reference/redis.md lists")
    # The durable node has the default mode, and the diskless one covers the other.
    rumormill = Product(RUMORMILL, str(options.program.resolve()), ("--redis-primary", "majority"))
    local = Product(RUMORMILL, rumormill.program, ("--redis-local-nx", "*"))
    commands = 0
    with (
        run_server(Product(REDIS, "redis-server")) as redis,
        run_server(local) as diskless,
        run_server(rumormill, is_durable=True) as durable,
    ):
        for seed in range(options.first, options.first + options.seeds):
            node = durable if seed % 5 == 4 else diskless
            try:
                with Connection(redis.port) as one, Connection(node.port) as two:
                    commands += compare(seed, one, two)
                commands += compare_pubsub(seed, redis.port, node.port)
            except OSError as error:
                sys.exit(f"seed {seed}: {error}")
        assert isinstance(durable, Service)
        with Connection(redis.port) as source, Connection(durable.port) as target:
            migration.check(rumormill.program, source, redis.port, target, durable.http_address)
        if differences := compare_limits(redis.port, diskless.port, is_campaign=options.seeds > GATE_SEEDS):
            sys.exit("\n".join(differences))
    print(f"{options.seeds} seeds: a node and Redis gave equivalent replies to {commands} commands")


if __name__ == "__main__":
    main()
