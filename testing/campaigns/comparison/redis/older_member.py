#!/usr/bin/env python3
"""Checks that a member of version 0.1.3 stores, recovers and delivers what only a newer node accepts.

cargo build --release -p rumormill-net
testing/campaigns/comparison/redis/older_member.py OLDER_PROGRAM
"""

import argparse
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

from client import Client, encode
from servers import RUMORMILL, Product, Server, run_server

ROOT = Path(__file__).resolve().parents[4]
NAME_BYTES, MEMBERS = 4 << 20, 150_000
NAMES = sorted([b"n" * NAME_BYTES, b"\x01" * NAME_BYTES, os.urandom(NAME_BYTES)])


def call(server: Server, *words: str | bytes) -> Any:
    with Client(server.port) as client:
        client.socket.sendall(encode(*words))
        return client.read_reply()


def await_data(server: Server) -> None:
    server.wait_for(("SCARD", "renamed"), lambda count: count == MEMBERS)
    server.wait_for(("ZRANGE", "z", "0", "-1"), lambda members: members == NAMES)
    server.wait_for(("KEYS", "*"), lambda keys: isinstance(keys, list) and set(keys) == {b"z", b"renamed", *NAMES})


def check_messages(new: Server, old: Server) -> None:
    with Client(old.port) as subscriber:
        subscriber.call("PSUBSCRIBE", "c*")
        # The older node would disconnect a subscriber of this message.
        call(new, "PUBLISH", "other", os.urandom(32 << 20))
        call(new, "SET", NAMES[0], "1")
        call(new, "WAIT", "1", "0")
        for message in ([b"c" * 65_535, b"m"], [b"c", os.urandom(15 << 20)]):
            call(new, "PUBLISH", *message)
            if subscriber.read_reply()[2:] != message:
                sys.exit("the older node has delivered another message")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("older", type=Path)
    parser.add_argument("--bin", type=Path, default=ROOT / "target/release/rumormill-net")
    args = parser.parse_args()
    newer = Product(RUMORMILL, str(args.bin.resolve()))
    with tempfile.TemporaryDirectory() as directory:
        older = Product(RUMORMILL, str(args.older.resolve()), ("--data-dir", directory))
        with run_server(newer, is_durable=True) as new, run_server(older, primary=new, name="old") as old:
            for name in NAMES:
                call(new, "ZADD", "z", "1", name)
                call(new, "SET", name, "1")
            call(new, "SADD", "set", *map(str, range(MEMBERS)))
            call(new, "RENAME", "set", "renamed")
            await_data(old)
            check_messages(new, old)
            old.process.terminate()
            old.process.wait()
        with run_server(older, name="old") as old, run_server(newer, primary=old) as newcomer:
            await_data(old)
            await_data(newcomer)
    print("the older member has stored, recovered and passed on all data, and delivered the messages")


if __name__ == "__main__":
    main()
