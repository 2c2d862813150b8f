#!/usr/bin/env python3
"""Tests how the soak adds up the rates of documented limits."""

import unittest

from limit_rates import MIN_RUNS_MET, Sample, Tally, samples_of_test


def failures(runs, met, trials, ceiling):
    tally = Tally()
    for _ in range(runs):
        tally.record("a test", [Sample("a limit", met, trials, ceiling)])
    return tally.failures()


class LimitRates(unittest.TestCase):
    def test_a_test_reports_its_trials_and_its_ceiling(self):
        output = (
            "test churn ... Documented limit: a late write. Met in 3 of 40 trials, with a ceiling of 0.05.\n"
            "Documented limit: a purge. Met in 0 of 7 trials, with a ceiling of 0.45.\n"
        )

        self.assertEqual(samples_of_test(output), [Sample("a late write", 3, 40, 0.05), Sample("a purge", 0, 7, 0.45)])

    def test_a_limit_that_every_trial_meets_fails_under_a_high_ceiling(self):
        self.assertEqual(len(failures(runs=MIN_RUNS_MET, met=30, trials=30, ceiling=0.6)), 1)

    def test_a_rate_fails_only_if_chance_does_not_explain_it(self):
        # A ceiling of one half predicts 5,000 of 10,000 trials, with a standard deviation of 50.
        self.assertEqual(failures(runs=10, met=515, trials=1_000, ceiling=0.5), [])
        self.assertEqual(len(failures(runs=10, met=516, trials=1_000, ceiling=0.5)), 1)

    def test_a_few_unlucky_runs_do_not_fail(self):
        self.assertEqual(failures(runs=MIN_RUNS_MET - 1, met=1_000, trials=1_000, ceiling=0.05), [])

    def test_other_sources_do_not_dilute_a_rate(self):
        tally = Tally()
        for _ in range(MIN_RUNS_MET):
            tally.record("a test", [Sample("a limit", 1, 1, 0.05)])
            tally.record("another test", [Sample("a limit", 0, 1_000, 0.05)])

        self.assertEqual(len(tally.failures()), 1)


if __name__ == "__main__":
    unittest.main()
