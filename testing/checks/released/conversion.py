"""The conversion of a plain map's directory to the keyspace."""

import shutil
import tempfile
import time
from pathlib import Path

import data
from members import free_addresses
from nodes import Failed, Process, Service

KEYSPACE = ["--feature-level", "2"]
TTL_S = 8
# A node counts a TTL in its own clock, which it reads a little before or after this check does.
SLACK_S = 0.1


def is_of_plain_node(folder: Path) -> bool:
    """Fixed storage, which `--capacity-profile` selects, has no keyspace."""
    start, _ = data.recorded(folder)
    return start["program"] == "rumormill" and not {"--feature-level", "--capacity-profile"} & set(start["options"])


def check_directory(folder: Path, ours: Path, theirs: Path) -> None:
    """A node converts its directory only if it is told to. Until then, the last release must still open it, unless the
    directory has deadlines."""
    start, answers = data.recorded(folder)
    with tempfile.TemporaryDirectory(prefix="released-") as name:
        copy = Path(shutil.copytree(folder, name, dirs_exist_ok=True))

        def opened(programs: Path, options: list[str]) -> Process:
            return Process(programs / "rumormill", copy, "n1", start["members"], [*start["options"], *options])

        def check_answers(programs: Path, options: list[str]) -> None:
            with opened(programs, options) as node:
                for question, expected in answers:
                    data.wait_for(node, question, expected)

        # Each process is killed, and may or may not have written its new record version by then.
        check_answers(ours, [])
        try:
            check_answers(theirs, [])
        except Failed as refusal:
            has_ttl = any(question.get("key") == "lease" for question, _ in answers)
            if not (has_ttl and "the data has version 4" in str(refusal)):
                raise
        for options in [[], KEYSPACE, KEYSPACE]:
            check_answers(ours, options)
        with opened(ours, KEYSPACE) as node:
            data.change([node], answers)

        try:
            opened(ours, []).kill()
        except Failed as refusal:
            if "feature level 2" not in str(refusal):
                raise
        else:
            raise Failed("a node with the plain map opens the converted directory")
        with opened(ours, KEYSPACE) as node:
            data.wait_for(node, {"type": "kv_read", "key": data.NEW}, {"value": data.NEW})


def check_ttls(program: str, ours: Path, theirs: Path) -> None:
    """A key that the plain map has stored with a TTL must expire after the conversion, and not early.

    Only the node still writes the plain map. A service has the same log, and converts it without an option.
    """
    with tempfile.TemporaryDirectory(prefix="released-") as folder:
        address = free_addresses(["n1"])["n1"]

        def start() -> Process | Service:
            if program == "rumormill":
                return Process(ours / program, folder, "n1", ["n1"], KEYSPACE)
            return Service(ours / program, folder, "n1", address)

        node: Process | Service
        with Process(theirs / "rumormill", folder, "n1", ["n1"], ["--feature-level", "0"]) as node:
            data.do(node, type="kv_write", key="lease", value="held", ttl=3_600)
            written = time.monotonic()
            data.do(node, type="kv_write", key="brief", value="held", ttl=TTL_S)

        # The second start reads the deadline that the conversion has written.
        with start() as node:
            data.do(node, type="write", key="converted", value=1)
        with start() as node:
            data.wait_for(node, {"type": "kv_read", "key": "brief"}, {"code": data.KEY_NOT_FOUND})
            if (age_s := time.monotonic() - written) < TTL_S - SLACK_S:
                raise node.failed(f"has expired a key with a TTL of {TTL_S} s after {age_s:.1f} s")
            data.wait_for(node, {"type": "kv_read", "key": "lease"}, {"value": "held"})
