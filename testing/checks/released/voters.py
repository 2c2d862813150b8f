"""Data directories of a cluster with `--redis-primary majority`, whose files `voter.*` must stay valid."""

import hashlib
import json
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import data
import redis_data
from members import free_addresses
from redis_nodes import ForwardingService, Model, wait_for_voters

NAMES = ["n1", "n2", "n3"]


def write(folder: Path, programs: Path) -> None:
    model, addresses = Model(), free_addresses(NAMES)
    with ExitStack() as stack:
        nodes: list[ForwardingService] = []
        for name, address in addresses.items():
            join = [f"--join=n1@{addresses['n1']}"] if nodes else []
            nodes.append(
                stack.enter_context(ForwardingService(programs / "rumormill-net", folder, name, address, join))
            )
        wait_for_voters(nodes)
        for node in nodes:
            for command in redis_data.create(node.name):
                model.write(node, 0, [command])
        model.wait_for(nodes, "after the writes")
    redis_data.record(folder, model)
    check(folder, programs)


def read(file: Path) -> list[Any]:
    """Returns the record, the id of the storage, and the identity of the log."""
    return list(json.loads(file.read_text().splitlines()[0].partition(" ")[2]))


def adopt(directory: Path) -> None:
    """Makes a copy look like the original. A node ignores its storage's id if the log is another file."""
    stat = subprocess.check_output(["stat", "--format=%i %.9W", directory / "records"], text=True)
    inode, born_ns = (int(field) for field in stat.replace(".", "").split())
    for file in directory.glob("voter.*"):
        record, storage, _ = read(file)
        text = json.dumps([record, storage, [inode, born_ns or None]], separators=(",", ":"))
        checksum = int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big")
        file.write_text(f"{checksum} {text}\n")


def check(folder: Path, programs: Path) -> None:
    """Two of three members must elect a primary in a later term. Without their voters, they would need the third."""
    model, saved = redis_data.recorded(folder), read(folder / "n1/voter.1")[0]
    with ExitStack() as stack:
        copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))) / "data"
        shutil.copytree(folder, copy)
        addresses = data.moved(copy, NAMES)
        # n3 stays a copy, as if it were restored from a backup. n2 has to use its second file.
        adopt(copy / "n1")
        adopt(copy / "n2")
        (copy / "n2/voter.1").write_text("torn")

        def start(name: str) -> ForwardingService:
            return stack.enter_context(ForwardingService(programs / "rumormill-net", copy, name, addresses[name]))

        nodes = [start("n1"), start("n2")]
        model.write(nodes[1], 0, [("SET", "confirmed", "by two")])
        model.wait_for(nodes, "while n3 is down")
        if (voters := sorted(nodes[0].get("/members")["redis_voters"])) != NAMES:
            raise nodes[0].failed(f"has the voters {voters}")
        record = read(copy / "n1/voter.1")[0]
        if record["term"] <= saved["term"] or record["ceiling_us"] < saved["ceiling_us"]:
            raise nodes[0].failed(f"has gone back from {saved} to {record}")

        nodes.append(start("n3"))
        model.write(nodes[2], 0, [("SET", "confirmed", "by three")])
        model.wait_for(nodes, "after n3 has returned")
