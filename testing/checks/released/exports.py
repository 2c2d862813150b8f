"""Backups of releases. `VERSION/export.jsonl` is the output of that release's `ctl export`."""

import json
import subprocess
from pathlib import Path
from typing import Any

import data
import redis_data
from nodes import PATIENCE_S, Failed, Service
from redis_nodes import Model

# The fields of a line that do not describe its data, or that depend on the time of the export.
VOLATILE = {"export_format", "export_lines", "ttl", "expires_at_ms"}
WINDOW_S = 30 * 365 * 86_400


def ctl(node: Service, command: str, given: bytes = b"") -> bytes:
    arguments = [node.program, "ctl", f"--node={node.http_address}", command]
    done = subprocess.run(arguments, input=given, capture_output=True, timeout=3 * PATIENCE_S)
    if done.returncode != 0:
        raise node.failed(f"makes `ctl {command}` exit with {done.returncode}: {done.stderr.decode()}")
    return done.stdout


def write(file: Path, programs: Path) -> None:
    with redis_data.new_cluster(programs / "rumormill-net", None, 2) as nodes:
        model, node = Model(), nodes[0]
        redis_data.fill(model, nodes)
        redis_data.fill_numbers(model, nodes)
        # `ctl` reads and writes a collection of this size in several requests.
        model.write(node, 2, [("SADD", "paged", *range(1_200))])
        data.fill(node)
        data.fill_named(node)
        node.http("POST", f"/counters/jobs?ttl={WINDOW_S}", "3")
        data.wait_for(node, {"type": "kv_read", "key": "brief"}, {"code": data.KEY_NOT_FOUND})
        file.write_bytes(ctl(node, "export"))
    check(file, programs)


def parse(export: bytes) -> dict[str, dict[str, Any]]:
    """Maps the data of each line, in a canonical form, to the line."""
    lines = {}
    for line in map(json.loads, export.splitlines()):
        content = {field: value for field, value in line.items() if field not in VOLATILE}
        if "entries" in content:
            content["entries"] = sorted(json.dumps(entry, sort_keys=True) for entry in content["entries"])
        lines[json.dumps(content, sort_keys=True)] = line
    return lines


def has_same_expiry(saved: dict[str, Any], restored: dict[str, Any]) -> bool:
    """A line without a deadline counts its TTL from the import. Copying may take as long as the two commands."""
    if "expires_at_ms" in saved:
        return bool(abs(restored.get("expires_at_ms", 0) - saved["expires_at_ms"]) <= 6 * PATIENCE_S * 1_000)
    return bool(restored.get("ttl") == saved.get("ttl"))


def check(file: Path, programs: Path) -> None:
    """After an import at one node, the export of another must have the same lines."""
    with redis_data.new_cluster(programs / "rumormill-net", None, 2) as [one, two]:
        ctl(one, "import", file.read_bytes())
        one.run(0, [("SET", "imported", 1), ("DEL", "imported"), ("WAIT", 1, PATIENCE_S * 500)])
        saved, restored = parse(file.read_bytes()), parse(ctl(two, "export"))

    wrong = [f"missing: {line:.300}" for line in saved.keys() - restored.keys()]
    wrong += [f"unexpected: {line:.300}" for line in restored.keys() - saved.keys()]
    both = saved.keys() & restored.keys()
    wrong += [
        f"wrong expiry: {restored[line]!s:.300}" for line in both if not has_same_expiry(saved[line], restored[line])
    ]
    if wrong:
        raise Failed("\n".join([f"{len(wrong)} of {len(saved)} lines differ after the import", *wrong[:10]]))
