"""Runs the node that the arguments name, and reports to `src/process/testing.rs` when it has handled a line."""

import os
import sys


def lines(stdin):
    for line in stdin:
        yield line
        os.write(1, b"#handled\n")


def stuck():
    """A handler that will never return calls this first."""
    os.write(1, b"#stuck\n")


del sys.argv[0]
sys.stdin = lines(sys.stdin)
with open(sys.argv[0]) as source:
    code = compile(source.read(), os.path.basename(sys.argv[0]), "exec")
exec(code, {"stuck": stuck})
