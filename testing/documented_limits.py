"""Counts the documented limits that a soak meets, and finds those that have become too frequent.

A fault that has the symptoms of a limit fails no single run. It shows only as a higher rate of that limit.
"""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass

# The most cases per trial, for the limits whose text contains the key. A trial is a seed of a test, a simulated run,
# or a leaf of `explore`. Set a ceiling to about four times the highest rate in the report of a long soak.
CEILINGS = {
    # These tests exhaust a flash or a table on purpose, so any trial may meet the limit once.
    "overlapping faults": 1.0,
    "used up the margin": 1.0,
    "filled their tables": 1.0,
    # The search that splits and merges clusters lets removed members return on purpose, in a tenth of its cases.
    "FormerMember": 0.4,
    # The two limits that `explore` meets most, in up to 0.0009 of its leaves.
    "a dead process's late write": 0.004,
    "a removed node's write": 0.004,
    # Its stores are so small that tombstones fill them in about a fifth of the runs.
    "sim/small-stores": 0.8,
}
# All other limits need a rare coincidence.
DEFAULT_CEILING = 0.05
# A rate counts only once this many runs have met the limit, because one unlucky run can have many cases. At a quarter
# of its ceiling, a limit with one case per run then fails fewer than one soak in 3,000.
MIN_RUNS_MET = 10

# A line is one case, unless `explore` has added its count.
LIMIT_LINE = re.compile(r"Documented limit: (.*?)(?:\. Leaves that met it: (\d+))?\.?$", re.MULTILINE)


def count_cases(output: str) -> Counter[str]:
    """Returns the cases of each limit in the output of a run."""
    cases = Counter[str]()
    for text, leaves in LIMIT_LINE.findall(output):
        limit = re.sub(r"\b(key|seed|case) \d+", r"\1 N", text)
        cases[limit] += int(leaves or 1)
    return cases


def count_trials(output: str) -> int:
    """Returns the seeds of a test or the leaves of a search. Any other run is one trial."""
    seeds = sum(int(end) - int(first) for first, end in re.findall(r"Cases: (\d+)\.\.(\d+)", output))
    leaves = sum(map(int, re.findall(r"(\d+) distinct leaves", output)))
    return max(seeds + leaves, 1)


@dataclass(frozen=True)
class Frequency:
    """How often one source has met one limit."""

    limit: str
    source: str
    cases: int
    trials: int
    runs_met: int
    runs: int

    @property
    def rate(self) -> float:
        return self.cases / self.trials

    @property
    def ceiling(self) -> float:
        return next((ceiling for part, ceiling in CEILINGS.items() if part in self.limit), DEFAULT_CEILING)

    @property
    def is_excessive(self) -> bool:
        return self.runs_met >= MIN_RUNS_MET and self.rate > self.ceiling


class Tally:
    """Keeps each source apart, such as a test, so that a rate does not depend on what else the soak runs."""

    def __init__(self) -> None:
        self.runs = Counter[str]()
        self.trials = Counter[str]()
        # By source and limit, the cases in each run that has met the limit.
        self.cases: defaultdict[str, defaultdict[str, list[int]]] = defaultdict(lambda: defaultdict(list))

    def record(self, source: str, trials: int, cases: Counter[str]) -> None:
        self.runs[source] += 1
        self.trials[source] += trials
        for limit, count in cases.items():
            if count:
                self.cases[source][limit].append(count)

    def frequencies(self) -> list[Frequency]:
        found = [
            Frequency(limit, source, sum(cases), self.trials[source], len(cases), self.runs[source])
            for source, limits in self.cases.items()
            for limit, cases in limits.items()
        ]
        return sorted(found, key=lambda frequency: (frequency.limit, frequency.source))

    def report(self) -> list[str]:
        lines = []
        limit = None
        for met in self.frequencies():
            if met.limit != limit:
                limit = met.limit
                lines.append(f"Documented limit: {limit} (ceiling {met.ceiling:g} cases per trial)")
            cases = f"{met.cases:,} cases in {met.trials:,} trials ({met.rate:.2g})"
            lines.append(f"  {cases}, in {met.runs_met:,} of {met.runs:,} runs of {met.source}")
        return lines

    def failures(self) -> list[str]:
        return [
            f"FAILED: {met.source} meets a documented limit too often\n"
            f"  {met.limit}: {met.rate:.2g} cases per trial; testing/documented_limits.py allows {met.ceiling:g}"
            for met in self.frequencies()
            if met.is_excessive
        ]
