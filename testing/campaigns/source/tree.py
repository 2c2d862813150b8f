"""For the checks that change the program: a copy of the tree to change, and quick builds in it."""

import os
import subprocess


def copy_tree(root, copy):
    """Copies the files that git knows or would take, if they differ, so that cargo builds no more than it has to."""
    listed = subprocess.run(["git", "ls-files", "-coz", "--exclude-standard"], cwd=root, check=True, capture_output=True)
    for name in listed.stdout.decode().split("\0"):
        source, target = root / name, copy / name
        if not source.is_file():
            continue
        content = source.read_bytes()
        if name == "Cargo.toml":
            # Many small changes follow. In several units, only a part of a crate is compiled again.
            content = content.replace(b", codegen-units = 1, incremental = false", b"")
        if not (target.is_file() and content == target.read_bytes()):
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(content)


def only(modules):
    """Arguments that make the test program of a crate run these modules alone."""
    # A filter is a part of a name: that of `rules` also takes `relay_rules`.
    return [*(f"{module}::" for module in modules), "--skip", "relay_rules::"]


def environment(copy):
    """The environment of a quick build, in a target folder of the copy unless another one was chosen."""
    return {
        "CARGO_PROFILE_TEST_OPT_LEVEL": "1",
        "CARGO_PROFILE_TEST_DEBUG": "0",
        "CARGO_INCREMENTAL": "1",
        "CARGO_TARGET_DIR": str(copy / "target"),
        # The tests run many times here, so they stay optimized.
        "CARGO_TERM_COLOR": "never",
        **{key: value for key, value in os.environ.items() if key != "RUSTFLAGS"},
        # Warnings about code that a change leaves unused do not matter.
        "RUSTFLAGS": "--cap-lints=allow",
    }
