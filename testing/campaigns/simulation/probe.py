"""Builds the program in `probe/` against the core of this checkout or of a commit, and runs it."""

import json
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
WORK = ROOT / "target/compare"
CHECKOUT = "checkout"
# Sensors take turns to make one change a minute, on a radio that loses a fifth of its frames.
SENSORS = "radio loss=0.2 load=reading changes=20 interval_ms=60000"
LAYOUTS = {layout: f"{SENSORS} layout={layout} nodes=8" for layout in ["mesh", "star", "line"]}
LAYOUTS["grid"] = f"{SENSORS} layout=grid nodes=25"
MANIFEST = """
[workspace]
[package]
name = "probe-{name}"
edition = "2024"
[[bin]]
name = "probe-{name}"
path = "{main}"
[dependencies]
rumormill-core = {{ path = "{tree}/core", default-features = false, features = ["fast"] }}
rumormill-sim = {{ path = "{tree}/sim" }}
[profile.release]
opt-level = 1
"""


@dataclass
class Run:
    """The measurements of one seed. `messages` and `bytes` are totals during the load, and `idle` after it.

    `delays_ms` has the time until all writers had each change or, with `sensors`, the length of each wait.
    """

    changes: int
    messages: int
    bytes: int
    idle: int
    catch_up_ms: int
    delays_ms: list[int]


def extract(commit: str) -> Path:
    tree, partial = WORK / "trees" / commit, WORK / "trees/partial"
    if not tree.exists():
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(parents=True)
        archive = subprocess.check_output(["git", "archive", commit, "Cargo.toml", "core", "sim"], cwd=ROOT)
        subprocess.run(["tar", "-x"], cwd=partial, input=archive, check=True)
        partial.rename(tree)
    return tree


def build(commit: str) -> Path:
    """Returns the probe for a commit hash, or for CHECKOUT. All probes share one target directory."""
    tree, package = ROOT if commit == CHECKOUT else extract(commit), WORK / "packages" / commit
    package.mkdir(parents=True, exist_ok=True)
    main = Path(__file__).resolve().parent / "probe/src/main.rs"
    (package / "Cargo.toml").write_text(MANIFEST.format(name=commit, main=main, tree=tree))
    shutil.copyfile(ROOT / "Cargo.lock", package / "Cargo.lock")
    command = ["cargo", "build", "--quiet", "--release", "--target-dir", str(WORK)]
    if subprocess.run(command, cwd=package).returncode != 0:
        sys.exit(f"the probe does not build against {commit}")
    return WORK / "release" / f"probe-{commit}"


def run(program: Path, settings: str, seeds: int) -> list[Run]:
    """Returns one run per seed. Exits if the probe fails."""
    command = [str(program), f"seeds={seeds}", *settings.split()]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    if done.returncode != 0:
        sys.exit(f"failed with status {done.returncode}: {' '.join(command)}")
    return [Run(**json.loads(line)) for line in done.stdout.splitlines()]


def percentile(values: list[int], percent: int) -> int:
    return sorted(values)[min(len(values) * percent // 100, len(values) - 1)]
