"""The programs that a release documents: examples, firmware, code in doc comments, and the commands of its guides.

They come from the release's commit, and get the libraries and programs of this checkout. Where the release has a
script that judges them, that script runs.
"""

import hashlib
import os
import re
import shutil
import socket
import subprocess
import tempfile
import textwrap
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import programs
from http_upgrade import wait_until
from nodes import PATIENCE_S, Failed
from programs import HERE, ROOT, WORK, Build

CRATES = ["core", "seal", "device", "sim", "store", "std-runner", "cluster"]
BINARIES = ["rumormill", "rumormill-net", "rumormill-lab"]
# These examples assert their own results.
SELF_CHECKING = ["two_nodes", "service", "stream", "max_register"]
FIRMWARE = "firmware-for-checkout"
TARGET = "thumbv7m-none-eabi"
TIMEOUT_S = 600
DOC_COMMENT = re.compile(r"(?:^ *//[/!].*\n)+", re.M)


def steps() -> list[dict[str, str]]:
    """The steps of steps.toml, each of which the newest section of the changelog must have."""
    newest = " ".join((ROOT / "CHANGELOG.md").read_text().split("\n## ")[1].split())
    listed: list[dict[str, str]] = tomllib.loads((HERE / "steps.toml").read_text()).get("step", [])
    for step in listed:
        quoted = " ".join(step["changelog"].split())
        if not quoted or quoted not in newest:
            raise Failed(f"the newest section of CHANGELOG.md does not have the step {quoted!r}")
    return listed


def sources(version: str) -> Path:
    """Returns a copy of the release after the steps. The folder `FIRMWARE` depends on this checkout."""
    listed = steps()
    origin = f"{programs.commit_of(version)} {listed} {ROOT}"
    tree = WORK / f"documented-{hashlib.sha256(origin.encode()).hexdigest()[:16]}"
    if tree.exists():
        return tree

    partial = WORK / "documented-partial"
    programs.clone(version, partial)
    for step in listed:
        text = (partial / step["file"]).read_text()
        if step["old"] not in text:
            raise Failed(f"steps.toml replaces {step['old']!r}, which {step['file']} of {version} does not have")
        (partial / step["file"]).write_text(text.replace(step["old"], step["new"]))
    # A copy, because the guides quote the original manifests.
    for manifest in shutil.copytree(partial / "firmware", partial / FIRMWARE).glob("**/Cargo.toml"):
        manifest.write_text(
            re.sub(r'path = "(\.\./)+(core|seal|device)"', rf'path = "{ROOT}/\2"', manifest.read_text())
        )
    return partial.rename(tree)


def run(*command: str | Path, given: str = "") -> str:
    done = subprocess.run(command, cwd=ROOT, input=given, capture_output=True, text=True, timeout=TIMEOUT_S)
    if done.returncode != 0:
        raise Failed(f"{command[0]} exits with {done.returncode}\n{done.stdout[-8_000:]}{done.stderr[-8_000:]}")
    return done.stdout


@contextmanager
def running(*command: str | Path) -> Iterator[None]:
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as it:
        try:
            yield
        finally:
            it.kill()


def build_examples(version: str, checkout: Build) -> Path:
    """Returns a folder like target/debug, with the release's examples and the programs of this checkout."""
    tree = sources(version)
    folder = tree / "target/debug"
    examples = {file.stem: file for crate in CRATES for file in tree.glob(f"{crate}/examples/*.rs")}
    examples |= {file.parent.name: file for crate in CRATES for file in tree.glob(f"{crate}/examples/*/main.rs")}
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        list(pool.map(checkout.compile, examples.values(), [folder / "examples" / name for name in examples]))

    for name in BINARIES:
        (folder / name).unlink(missing_ok=True)
        (folder / name).symlink_to(checkout.folder / name)
    return folder


def build_firmware(version: str) -> None:
    # Without rustup's target, these scripts let an older compiler stand in. The checkout's crates decide what it needs.
    for script in ["build", "older-rustc"]:
        shutil.copy2(ROOT / "firmware" / script, sources(version) / FIRMWARE)
    run(sources(version) / FIRMWARE / "build", TARGET, "--package=rumormill-embassy")
    run(sources(version) / FIRMWARE / "build", TARGET, "--package=rumormill-sensor")


def ask_server(port: int, request: str) -> str:
    with suppress(ConnectionError), socket.create_connection(("127.0.0.1", port), PATIENCE_S) as server:
        server.sendall(f"{request}\n".encode())
        return server.makefile().readline().strip()
    return ""


def check_examples(version: str, checkout: Build) -> None:
    tree, folder = sources(version), build_examples(version, checkout)
    for name in SELF_CHECKING:
        run(folder / "examples" / name)
    run(tree / "testing/checks/examples/run", folder)

    requests = ['"init","node_id":"n","node_ids":["n"]', '"max_write","value":7', '"max_read"']
    lines = "".join(f'{{"src":"c","dest":"n","body":{{"msg_id":1,"type":{request}}}}}\n' for request in requests)
    if '"value": 7' not in (replies := run(folder / "examples/max_register_node", given=lines)):
        raise Failed(f"max_register_node does not return the written value:\n{replies}")

    with ExitStack() as stack:
        data = stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))
        for name in ["ann", "bob", "cat"]:
            stack.enter_context(running(folder / "examples/server", name, data))
        wait_until(lambda: ask_server(7311, "set lamp on") != "", "the example `server` answers")
        wait_until(lambda: ask_server(7312, "get lamp") == "on", "the example `server` replicates a key")

    # The test of the library's guide.
    checkout.compile(tree / "cluster/examples/rate_limit.rs", folder / "rate_limit-test", "--test")
    run(folder / "rate_limit-test")


def check_guides(version: str, checkout: Build) -> None:
    run(sources(version) / "testing/checks/guide/run.py", "--programs", build_examples(version, checkout))


def check_doc_comments(version: str, checkout: Build) -> None:
    """Copies each comment with a code block to an empty module, because its own crate would test the release."""
    tree, modules = sources(version), []
    for file in sorted(file for crate in CRATES for file in tree.glob(f"{crate}/src/**/*.rs")):
        comments = [comment for comment in DOC_COMMENT.findall(file.read_text()) if "```" in comment]
        for number, comment in enumerate(comments):
            name = re.sub(r"\W", "_", f"{file.relative_to(tree)}_{number}")
            modules.append(re.sub("^//!", "///", textwrap.dedent(comment), flags=re.M) + f"pub mod {name} {{}}\n")
    (tree / "doc_comments.rs").write_text("".join(modules))

    output = run("rustdoc", "--test", *checkout.link_options(), tree / "doc_comments.rs")
    if not re.search(r"test result: ok\. [1-9]", output):
        raise Failed(f"no code in a doc comment has run:\n{output}")


def check_firmware(version: str, checkout: Build) -> None:
    """Runs each firmware in QEMU, with the example that is its cluster and its judge."""
    tree, folder = sources(version), build_examples(version, checkout)
    build_firmware(version)
    with tempfile.TemporaryDirectory(prefix="released-") as flash:
        with running(tree / FIRMWARE / "embassy/run", Path(flash, "embassy")):
            run(folder / "examples/servers")
        run(folder / "examples/field", tree / FIRMWARE / "sensor/run", folder / "rumormill", Path(flash, "field"))


CHECKS = {
    "examples": check_examples,
    "guides": check_guides,
    "doc comments": check_doc_comments,
    "firmware": check_firmware,
}
