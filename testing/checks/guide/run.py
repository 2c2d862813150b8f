#!/usr/bin/env python3
"""Runs the commands of the README, docs/node.md, docs/start.md and the guides, and compares their output.

Each page runs in one shell, in a scratch folder that links the folders of the repository. pages.py describes how a page
marks its blocks. Each level includes the previous one:

    gate       needs the debug programs and examples, curl, openssl and redis-cli
    campaign   also needs haproxy, redis-server, PyPI and crates.io, and Go, Node.js and a JDK for
               templates.sh, which tests the lab's starter nodes
    build      really installs and builds; also needs qemu-system-arm and cargo-fuzz

At the level `gate`, the pages run in parallel if each can have a network namespace. Otherwise they run one at a time,
and the ports that they name must be free, except 6379: a free port replaces it, because a Redis often runs there.
"""

import argparse
import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from pages import LEVELS, ROOT, PageError, script

PAGES = ["README.md", "firmware/README.md", "docs/node.md", "docs/start.md", "docs/guides/*.md"]
HERE = Path(__file__).resolve().parent
PAGE_TIMEOUT_S = {"gate": 180, "campaign": 1_800, "build": 7_200}
# A command may be waiting for a program that is still being compiled.
RETRY_TIMEOUT_S = {"gate": 30, "campaign": 120, "build": 600}
PRIVATE_NETWORK = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]


def has_private_network() -> bool:
    try:
        return subprocess.run([*PRIVATE_NETWORK, "true"], capture_output=True).returncode == 0
    except FileNotFoundError:
        return False


def avoid_redis_port(commands: str) -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    # A later -p overrides this one.
    return f'redis-cli() {{ command redis-cli -p {port} "$@"; }}\n' + re.sub(r"\b6379\b", str(port), commands)


def make_clone(folder: Path) -> Path:
    """Links only tracked folders and `target`, so that a page neither sees nor leaves other files in the root."""
    clone = folder / "clone"
    clone.mkdir()
    tracked = subprocess.check_output(["git", "ls-tree", "-d", "--name-only", "HEAD"], cwd=ROOT, text=True)
    for name in [*tracked.split(), "target"]:
        (clone / name).symlink_to(ROOT / name)
    (clone / "rumormill").symlink_to(ROOT)
    (folder / "rumormill").symlink_to(ROOT)
    return clone


@contextlib.contextmanager
def started(commands: str, level: str, programs: Path, prefix: list[str]) -> Iterator[tuple[subprocess.Popen, Path]]:
    """Yields the page's shell and its folder. Kills every process of the page on exit."""
    with tempfile.TemporaryDirectory(prefix="guide-") as name:
        folder = Path(name).resolve()
        clone = make_clone(folder)
        path = [HERE / "bin", folder / "bin", programs, programs / "examples", os.environ["PATH"], "/usr/sbin"]
        environment = {key: value for key, value in os.environ.items() if not key.startswith(("RUMORMILL_", "REDIS"))}
        environment |= {
            "PATH": ":".join(map(str, path)),
            "TMPDIR": str(folder),
            "XDG_STATE_HOME": str(folder / "state"),
            "CARGO_INSTALL_ROOT": str(folder),
            "CHECK_CLONE": str(clone),
            "CHECK_LEVEL": level,
            "CHECK_RETRY_TIMEOUT_S": str(RETRY_TIMEOUT_S[level]),
        }
        with (folder / "shell.txt").open("w") as log:
            shell = subprocess.Popen(
                [*prefix, "bash", "-c", (HERE / "prelude.sh").read_text() + commands],
                cwd=clone,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            yield shell, folder
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()


def passes(page: Path, shell: subprocess.Popen, folder: Path, deadline: float) -> bool:
    try:
        verdict = "ok" if shell.wait(max(0, deadline - time.monotonic())) == 0 else "FAILED"
    except subprocess.TimeoutExpired:
        verdict = "TIMED OUT"
    if verdict != "ok":
        logs = [Path(parent, name) for parent, _, names in os.walk(folder) for name in names if name.endswith(".log")]
        for log in [*sorted(logs), folder / "shell.txt"]:
            print(f"--- {log.name}\n{log.read_text(errors='replace')[-3_000:]}")
    print(f"{verdict}: {os.path.relpath(page, ROOT)}", flush=True)
    return verdict == "ok"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pages", nargs="*", type=Path, metavar="PAGE", help="default: all")
    parser.add_argument("--level", choices=LEVELS, default="gate")
    parser.add_argument("--programs", type=Path, default=ROOT / "target/debug", metavar="FOLDER")
    options = parser.parse_args()
    pages = options.pages or [page for pattern in PAGES for page in sorted(ROOT.glob(pattern))]
    try:
        scripts = {page: script(page, options.level) for page in pages}
    except PageError as error:
        sys.exit(str(error))
    if options.level != "gate" and not options.pages:
        templates = HERE / "templates.sh"
        pages.append(templates)
        scripts[templates] = templates.read_text()

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Unwinds, which kills the pages' processes.
    prefix = PRIVATE_NETWORK if options.level == "gate" and has_private_network() else []
    if options.level == "gate" and not prefix:
        scripts = {page: avoid_redis_port(commands) for page, commands in scripts.items()}
    results: list[bool] = []
    for batch in [pages] if prefix else [[page] for page in pages]:
        deadline = time.monotonic() + PAGE_TIMEOUT_S[options.level]
        with contextlib.ExitStack() as stack:
            running = {
                page: stack.enter_context(started(scripts[page], options.level, options.programs.resolve(), prefix))
                for page in batch
            }
            results += [passes(page, shell, folder, deadline) for page, (shell, folder) in running.items()]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
