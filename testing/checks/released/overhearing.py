"""Sensors of this checkout overhear the frames of a release that does not expect it. `overhearing.rs` has the scripts.

RUMORMILL_SEEDS sets the number of scripts.
"""

import os
import shutil
import subprocess

from nodes import Failed
from programs import ENVIRONMENT, HERE, KEPT, ROOT

# The last version without overhearing.
VERSION = "0.1.5"
SEEDS = os.environ.get("RUMORMILL_SEEDS", "200")
FOLDER = KEPT / "overhearing"
MANIFEST = """
[package]
name = "overhearing"
edition = "2024"

[[bin]]
name = "overhearing"
path = "../../../../testing/checks/released/overhearing.rs"

[dependencies.rumormill-core]
path = "../../../../core"
default-features = false
features = ["alloc"]

[dependencies.released-core]
package = "rumormill-core"
path = "../release/core"
default-features = false
features = ["alloc"]

[workspace]
"""


def build() -> None:
    """Links both cores into one program. Only the first build compiles the released one."""
    package, release = FOLDER / "program", FOLDER / "release"
    if not release.exists():
        partial = FOLDER / "partial"
        partial.mkdir(parents=True, exist_ok=True)
        commit = (HERE / VERSION / "commit").read_text().strip()
        archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
        subprocess.run(["tar", "--extract"], cwd=partial, input=archive, check=True)
        partial.rename(release)

    package.mkdir(exist_ok=True)
    (package / "Cargo.toml").write_text(MANIFEST)
    shutil.copyfile(ROOT / "Cargo.lock", package / "Cargo.lock")
    # The assertions of the cores are part of the check.
    settings = {"CARGO_TARGET_DIR": str(FOLDER / "build"), "CARGO_PROFILE_DEV_DEBUG_ASSERTIONS": "true"}
    settings["CARGO_PROFILE_DEV_OVERFLOW_CHECKS"] = "true"
    if subprocess.run(["cargo", "build", "--quiet"], cwd=package, env=ENVIRONMENT | settings).returncode != 0:
        raise Failed("the program with both cores does not build")


def check() -> None:
    done = subprocess.run([FOLDER / "build/debug/overhearing", SEEDS], capture_output=True, text=True)
    if done.returncode != 0:
        raise Failed(done.stdout + done.stderr[:2_000])
