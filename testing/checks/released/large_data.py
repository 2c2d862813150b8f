"""A released member must store, recover and pass on what only a newer node accepts from its clients."""

import random
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from nodes import PATIENCE_S, free_ports
from redis_nodes import Command, RedisService, text, wait_for_switch

# The last version with lower limits for commands.
VERSION = "0.1.3"
NAME_BYTES = 4 << 20
# The names are plain, in need of escapes, and binary.
NAMES = sorted([b"n" * NAME_BYTES, b"\x01" * NAME_BYTES, random.Random(0).randbytes(NAME_BYTES)])
# The release itself renames a set only up to 100,000 members.
MEMBERS = 100_001


def wait_for_reply(node: RedisService, command: Command, expected: object) -> None:
    end = time.monotonic() + 2 * PATIENCE_S
    while node.run(0, [command]) != [expected]:
        if time.monotonic() > end:
            raise node.failed(f"does not return the written data for {' '.join(map(text, command))}")
        time.sleep(0.2)


def wait_for_data(node: RedisService) -> None:
    wait_for_reply(node, ("SCARD", "renamed"), MEMBERS)
    wait_for_reply(node, ("DBSIZE",), len(NAMES) + 2)
    wait_for_reply(node, ("ZRANGE", "ranking", 0, -1), NAMES)
    if set(node.run(0, [("KEYS", "*")])[0]) != {b"ranking", b"renamed", *NAMES}:
        raise node.failed("lists other keys than the written ones")


def check_messages(new: RedisService, old: RedisService) -> None:
    """Afterwards, the connection to `old` only receives messages."""
    subscription = ("PSUBSCRIBE", "c*")
    old.run(0, [subscription])

    # The released node would disconnect a subscriber of this message, but must stay connected to its peer. WAIT
    # returns once it has received a later write.
    new.run(0, [("PUBLISH", "other", random.randbytes(32 << 20))])
    new.run(0, [("SET", NAMES[0], 1), ("WAIT", 1, 0)])

    for channel, message in [(b"c" * 65_535, b"m"), (b"c", random.randbytes(15 << 20))]:
        new.run(0, [("PUBLISH", channel, message)])
        if old.read(subscription)[2:] != [channel, message]:
            raise old.failed(f"delivers another message than {text(message)} on {text(channel)}")


def check(ours: Path, theirs: Path) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-")))
        addresses = {name: f"127.0.0.1:{port}" for name, port in zip(["n1", "n2", "n3"], free_ports(3), strict=True)}

        def start(name: str, programs: Path, *peers: str) -> RedisService:
            joins = [f"--join={peer}@{addresses[peer]}" for peer in peers]
            return stack.enter_context(RedisService(programs / "rumormill-net", folder, name, addresses[name], joins))

        new = start("n1", ours)
        old = start("n2", theirs, "n1")
        wait_for_switch([new, old])
        for name in NAMES:
            new.run(0, [("ZADD", "ranking", 1, name), ("SET", name, 1)])
        new.run(0, [("SADD", "set", *range(MEMBERS))])
        new.run(0, [("RENAME", "set", "renamed")])
        wait_for_data(old)
        check_messages(new, old)

        # From here on, the only copy is on the disk of the released node.
        old.stop()
        new.kill()
        old = start("n2", theirs)
        newcomer = start("n3", ours, "n2")
        wait_for_data(old)
        wait_for_data(newcomer)
