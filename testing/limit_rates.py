"""Adds up how often the runs of a soak meet each documented limit, and finds the rates that exceed their ceilings.

A test bounds its own rates (`sim/src/seeds/rate.rs`), but has few trials. The totals of a soak show a smaller excess.
"""

import math
import re
from collections import Counter
from dataclasses import dataclass

# One unlucky search can meet a limit in thousands of leaves, so a rate counts only once this many runs have met it.
MIN_RUNS_MET = 10
# By so many standard deviations, a total must exceed what its ceiling predicts.
MARGIN = 3

TEST_LINE = re.compile(r"Documented limit: (.*)\. Met in (\d+) of (\d+) trials, with a ceiling of ([\d.]+)\.$", re.M)


@dataclass(frozen=True)
class Sample:
    """How often one run has met one limit."""

    limit: str
    met: int
    # Only the trials that could have met the limit.
    trials: int
    ceiling: float


def samples_of_test(output: str) -> list[Sample]:
    lines = TEST_LINE.findall(output)
    return [Sample(limit, int(met), int(trials), float(ceiling)) for limit, met, trials, ceiling in lines]


@dataclass(frozen=True, order=True)
class Rate:
    """A limit in one test or subject. Each has its own totals, so that a rate does not depend on what else runs."""

    limit: str
    source: str
    ceiling: float


class Tally:
    def __init__(self) -> None:
        self.met = Counter[Rate]()
        self.trials = Counter[Rate]()
        self.runs_met = Counter[Rate]()

    def record(self, source: str, samples: list[Sample]) -> None:
        for sample in samples:
            rate = Rate(sample.limit, source, sample.ceiling)
            self.met[rate] += sample.met
            self.trials[rate] += sample.trials
            self.runs_met[rate] += sample.met > 0

    def is_excessive(self, rate: Rate) -> bool:
        expected = self.trials[rate] * rate.ceiling
        deviation = math.sqrt(expected * (1 - rate.ceiling))
        return self.runs_met[rate] >= MIN_RUNS_MET and self.met[rate] > expected + MARGIN * deviation

    def describe(self, rate: Rate) -> str:
        met, trials = self.met[rate], self.trials[rate]
        return f"{rate.limit}\n  {met:,} of {trials:,} trials ({met / trials:.2g}; ceiling {rate.ceiling:.2g})"

    def report(self) -> list[str]:
        met = sorted(rate for rate in self.met if self.met[rate])
        return [f"Documented limit: {self.describe(rate)} in {rate.source}" for rate in met]

    def failures(self) -> list[str]:
        excessive = sorted(filter(self.is_excessive, self.met))
        return [f"FAILED: {rate.source} meets a limit too often: {self.describe(rate)}" for rate in excessive]
