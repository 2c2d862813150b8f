#!/usr/bin/env python3
"""Tests how the soak counts documented limits."""

import unittest
from collections import Counter

from documented_limits import DEFAULT_CEILING, MIN_RUNS_MET, Tally, count_cases, count_trials

# One case in this many trials is exactly the ceiling.
TRIALS_PER_CASE = round(1 / DEFAULT_CEILING)


def failures(runs, trials, cases):
    tally = Tally()
    for _ in range(runs):
        tally.record("a test", trials, Counter({"a limit": cases}))
    return tally.failures()


class DocumentedLimits(unittest.TestCase):
    def test_cases_are_counted_by_limit(self):
        output = (
            "Documented limit: SlowClock in case 7\n"
            "Documented limit: a late write, and a purge. Leaves that met it: 54.\n"
            "test churn ... Documented limit: key 4 is lost\n"
            "Documented limit: key 17 is lost\n"
        )
        expected = {"SlowClock in case N": 1, "a late write, and a purge": 54, "key N is lost": 2}
        self.assertEqual(count_cases(output), expected)

    def test_trials_are_seeds_or_leaves(self):
        self.assertEqual(count_trials("Cases: 100..140\nCases: 100..103\n"), 43)
        self.assertEqual(count_trials("90 states reached, 70 distinct, and 12 distinct leaves with 400 steps"), 12)
        self.assertEqual(count_trials("ok"), 1)

    def test_a_limit_fails_only_above_its_ceiling(self):
        self.assertEqual(failures(runs=MIN_RUNS_MET, trials=TRIALS_PER_CASE, cases=1), [])
        self.assertEqual(len(failures(runs=MIN_RUNS_MET, trials=TRIALS_PER_CASE - 1, cases=1)), 1)

    def test_a_few_unlucky_runs_do_not_fail(self):
        self.assertEqual(failures(runs=MIN_RUNS_MET - 1, trials=1, cases=1_000), [])

    def test_other_sources_do_not_dilute_a_rate(self):
        tally = Tally()
        for _ in range(MIN_RUNS_MET):
            tally.record("a test", 1, Counter({"a limit": 1}))
            tally.record("another test", 1_000, Counter())

        self.assertEqual(len(tally.failures()), 1)


if __name__ == "__main__":
    unittest.main()
