#!/usr/bin/env python3
"""Takes values of 32 MiB through three nodes with disks, a restart, an export and an import, and reports memory.

The nodes have the smallest budget that allows such values. The script fails if a value differs anywhere, or if the
peak resident memory of a node exceeds what a full store would leave.
"""

import argparse
import contextlib
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from client import Client, encode
from servers import RUMORMILL, Product, Server, run_server, wait_for_replicas

ROOT = Path(__file__).resolve().parents[4]
VALUE_BYTES, BUDGET_MIB, OVERWRITES = 32 << 20, 1024, 3
# A full store takes the rest of 1.25 times the budget.
PEAK_SHARE_MAX = 0.45


def write(server: Server, key: str, value: bytes) -> None:
    with Client(server.port) as client:
        client.socket.sendall(encode("SET", key, value, "EX", "3600"))
        client.read_reply()


def wait_until_stored(server: Server, key: str, value: bytes) -> None:
    server.wait_for(("GETRANGE", key, "0", "15"), lambda start: start == value[:16])
    if server.call("GET", key) != value:
        sys.exit(f"{server.name} has another value of {key}")


def report_memory(step: str, server: Server) -> bool:
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    peak, now = (int(status.partition(field)[2].split()[0]) >> 10 for field in ("VmHWM:", "VmRSS:"))
    print(f"{step}: {server.name} has {now} MiB, and had {peak} MiB at its peak", flush=True)
    return peak <= PEAK_SHARE_MAX * BUDGET_MIB


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", type=Path, default=ROOT / "target/release/rumormill-net")
    program, rng = str(parser.parse_args().program.resolve()), random.Random(1)
    values = {"text": rng.randbytes(VALUE_BYTES // 2).hex().encode()}
    with tempfile.TemporaryDirectory(prefix="rumormill-large-values-") as directory:
        product = Product(RUMORMILL, program, ("--max-memory", f"{BUDGET_MIB}MiB", "--data-dir", directory))

        def ctl(server: Server, command: str, source: bytes | None = None) -> bytes:
            environment = {"RUMORMILL_CTL": f"127.0.0.1:{server.http_port}"}
            return subprocess.check_output([program, "ctl", command], input=source, env=environment)

        with contextlib.ExitStack() as stack:
            nodes = [stack.enter_context(run_server(product, name="n1"))]
            nodes += [stack.enter_context(run_server(product, primary=nodes[0], name=name)) for name in ("n2", "n3")]
            wait_for_replicas(nodes)
            for key in ["text", *["binary"] * OVERWRITES]:
                value = values[key] = values[key] if key == "text" else rng.randbytes(VALUE_BYTES)
                began = time.monotonic()
                write(nodes[1], key, value)
                written = time.monotonic()
                for node in nodes:
                    wait_until_stored(node, key, value)
                print(f"{key}: written in {written - began:.1f} s, read everywhere in {time.monotonic() - began:.1f} s")
            results = [report_memory("replication", node) for node in nodes]
            backup = ctl(nodes[2], "export")
            results.append(report_memory("export", nodes[2]))
        with contextlib.ExitStack() as stack:
            nodes = [stack.enter_context(run_server(product, name="n1"))]
            nodes += [stack.enter_context(run_server(product, primary=nodes[0], name=name)) for name in ("n2", "n4")]
            other = stack.enter_context(run_server(product, name="n5"))
            ctl(other, "import", backup)
            for step, node in zip(("restart", "restart", "join", "import"), [*nodes, other], strict=True):
                for key, value in values.items():
                    wait_until_stored(node, key, value)
                results.append(report_memory(step, node))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
