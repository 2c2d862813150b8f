#!/usr/bin/env python3
"""Runs ruff on the Python files added since release 0.1.1, and mypy on those of them that are not tests.

    testing/checks/python/run.py          exits with 1 if a tool reports a problem
    testing/checks/python/run.py --fix    first applies ruff's fixes and formatting

Moved files do not count as added. The pinned tools are installed into target/ on first use.
"""

import argparse
import os
import subprocess
import sys
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
BASE = (ROOT / "testing/checks/released/0.1.1/commit").read_text().strip()
REQUIREMENTS = ["ruff==0.17.9", "mypy==2.5.0"]
TOOLS = ROOT / "target/python-tools"
# Scripts add this folder to `sys.path`.
HARNESS = ROOT / "testing/harness"


def git_paths(*arguments: str) -> list[Path]:
    listed = subprocess.run(["git", *arguments], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout
    return [Path(name) for name in listed.split("\0") if name]


def is_python(path: Path) -> bool:
    if path.suffix or not (ROOT / path).is_file():
        return path.suffix == ".py"
    with (ROOT / path).open("rb") as file:
        first_line = file.readline(200)
    return first_line.startswith(b"#!") and b"python" in first_line


def is_test(path: Path) -> bool:
    return "tests" in path.parts or path.stem.startswith("test_") or path.stem.endswith("_test")


def added_files() -> list[Path]:
    tracked = git_paths("diff", "-z", "--name-only", "--find-renames", "-l0", "--diff-filter=A", BASE, "--")
    untracked = git_paths("ls-files", "-z", "--others", "--exclude-standard")
    return sorted(filter(is_python, tracked + untracked))


def install() -> None:
    installed = TOOLS / "installed"
    if installed.exists() and installed.read_text().split() == REQUIREMENTS:
        return
    venv.create(TOOLS, clear=True, with_pip=True)
    pip = ["pip", "install", "--quiet", "--disable-pip-version-check", *REQUIREMENTS]
    subprocess.run([TOOLS / "bin/python", "-m", *pip], check=True)
    installed.write_text("\n".join(REQUIREMENTS))


def passes(*command: str | Path) -> bool:
    environment = os.environ | {"MYPYPATH": str(HARNESS)}
    return subprocess.run([TOOLS / "bin/python", "-m", *command], cwd=ROOT, env=environment).returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fix", action="store_true", help="apply ruff's fixes and formatting")
    fix = parser.parse_args().fix
    install()
    files = added_files()
    results = [
        passes("ruff", "check", "--no-cache", *(["--fix"] if fix else []), *files),
        passes("ruff", "format", "--no-cache", *([] if fix else ["--diff"]), *files),
    ]
    # One run per folder, because scripts in different folders share module names. Older imports are not judged.
    mypy = ["mypy", "--disallow-untyped-defs", "--follow-imports=silent", f"--cache-dir={TOOLS / 'cache'}"]
    # The folder `redis` is a Rust crate, and must not stand in for the Python package.
    mypy.append("--no-namespace-packages")
    typed = [file for file in files if not is_test(file)]
    for folder in sorted({file.parent for file in typed}):
        results.append(passes(*mypy, "--scripts-are-modules", *(file for file in typed if file.parent == folder)))
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
