#!/usr/bin/env python3
"""Runs the commands of docs/guides/redis-failover.md in one shell, and checks each `# prints` comment.

    testing/checks/guide/run.py [--all] [--programs FOLDER]

Needs redis-cli and openssl. --all includes the blocks that need haproxy and nutcracker.
"""

import argparse
import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_S = 180
PRELUDE = """
set -e
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
expect() { [[ $2 == *"$1"* ]] || { echo "expected '$1', got '$2'" >&2; exit 1; }; }
"""


def script(with_proxies: bool) -> str:
    blocks = re.findall(r"^```sh\n(.*?)^```", (ROOT / "docs/guides/redis-failover.md").read_text(), re.M | re.S)
    text = "".join(block for block in blocks if with_proxies or not re.search("haproxy|nutcracker", block))
    return re.sub(r"^(.*?) +# prints (.*)$", lambda it: f'expect {shlex.quote(it[2])} "$({it[1]})"', text, flags=re.M)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--all", action="store_true")
    parser.add_argument("--programs", type=Path, default=ROOT / "target/debug")
    options = parser.parse_args()
    commands = script(options.all)
    environment = {"PATH": f"{options.programs.resolve()}:{os.environ['PATH']}:/usr/sbin", "SOURCE": str(ROOT)}
    with tempfile.TemporaryDirectory() as folder:
        shell = subprocess.Popen(
            ["bash", "-c", PRELUDE + commands], cwd=folder, env=environment, start_new_session=True
        )
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                shell.wait(TIMEOUT_S)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
        if shell.wait() != 0:
            for log in sorted(Path(folder).glob("*/*.log")):
                print(f"{log.name}:\n{log.read_text()[-1_500:]}", file=sys.stderr)
            return 1
    print("the commands of the guide work")
    return 0


if __name__ == "__main__":
    sys.exit(main())
