"""Runs the campaign for two sites, and records its figures without faults."""

import re
import subprocess
from pathlib import Path

from launcher import Failure, Product
from samples import Samples

CAMPAIGN = Path(__file__).resolve().parents[2] / "service/sites"
HEALTHY = re.compile(r"^healthy: own site (\d+), (\d+) ms .* ([\d.]+) copies$", re.MULTILINE)


def measure(rumormill: Product, samples: Samples) -> None:
    # The exit code is ignored because a missed target also sets it.
    command = [str(CAMPAIGN), "--bin", rumormill.program, "--", *rumormill.options]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout
    print(output, end="")
    if not (found := HEALTHY.search(output)):
        raise Failure(f"{CAMPAIGN} printed no figures")
    first_ms, second_ms, copies = map(float, found.groups())
    samples.record("sites", rumormill.name, slower_site_ms=max(first_ms, second_ms), copies=copies)
