# Unit tests of the alerting rules: promtool test rules testing/campaigns/service/alerts-test.yml
rule_files: [../../../net-runner/alerts.yml]
tests:
  # Node a fails from the second minute on. Node b fails for a single scrape, and c belongs to another service.
  - interval: 1m
    input_series:
      - {series: 'up{job="rumormill",instance="a"}', values: 1 1 0 0}
      - {series: 'up{job="rumormill",instance="b"}', values: 1 1 0 1}
      - {series: 'up{job="web",instance="c"}', values: 0x3}
    alert_rule_test:
      - {eval_time: 2m, alertname: RumormillDown}
      - eval_time: 3m
        alertname: RumormillDown
        exp_alerts:
          - exp_labels: {job: rumormill, instance: a}
            exp_annotations: {summary: a is not responding}
  - interval: 1m
    input_series:
      - {series: 'rumormill_healthy{instance="a"}', values: 1 1 0 0}
      - {series: 'rumormill_healthy{instance="b"}', values: 1 1 0 1}
    alert_rule_test:
      - {eval_time: 2m, alertname: RumormillUnhealthy}
      - eval_time: 3m
        alertname: RumormillUnhealthy
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations: {summary: "a is unhealthy: see its /health"}
  - interval: 1m
    input_series:
      - {series: 'rumormill_capacity{instance="a",table="store_keys"}', values: 100x20}
      - {series: 'rumormill_used{instance="a",table="store_keys"}', values: 79x9 80x10}
      - {series: 'rumormill_refused_full_writes_total{instance="a",kind="store"}', values: 0x9 1x10}
      - {series: 'rumormill_clock_ahead_seconds{instance="a"}', values: 0x9 -600x10}
    alert_rule_test:
      - {eval_time: 9m, alertname: RumormillTableNearlyFull}
      - {eval_time: 9m, alertname: RumormillWritesRejected}
      - {eval_time: 9m, alertname: RumormillClockAhead}
      - eval_time: 16m
        alertname: RumormillTableNearlyFull
        exp_alerts:
          - exp_labels: {instance: a, table: store_keys}
            exp_annotations: {summary: "a: store_keys is 80% full"}
      - eval_time: 11m
        alertname: RumormillWritesRejected
        exp_alerts:
          - exp_labels: {instance: a, kind: store}
            exp_annotations: {summary: a rejects writes because its store is full}
      - {eval_time: 16m, alertname: RumormillWritesRejected}
      - eval_time: 16m
        alertname: RumormillClockAhead
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations: {summary: The clock of a is off by -600 s from most other members}
  - interval: 1m
    input_series:
      - {series: 'rumormill_capacity{instance="a",table="store_memory_bytes"}', values: 1000000x3}
      - {series: 'rumormill_free{instance="a",table="store_memory_bytes"}', values: 10000x1 9999x1}
    alert_rule_test:
      - {eval_time: 1m, alertname: RumormillTableFull}
      - eval_time: 3m
        alertname: RumormillTableFull
        exp_alerts:
          - exp_labels: {instance: a, table: store_memory_bytes}
            exp_annotations: {summary: "a: store_memory_bytes is full, and writes are rejected"}
  # In the job "rollout" a member has shut down, which only node a saw. In the job "old" the metric does not exist.
  - interval: 1m
    input_series:
      - {series: 'rumormill_members{job="rollout",instance="a"}', values: 3x5}
      - {series: 'rumormill_links{job="rollout",instance="a"}', values: 1x5}
      - {series: 'rumormill_departed_members{job="rollout",instance="a"}', values: 1x5}
      - {series: 'rumormill_members{job="rollout",instance="b"}', values: 3x5}
      - {series: 'rumormill_links{job="rollout",instance="b"}', values: 1x5}
      - {series: 'rumormill_departed_members{job="rollout",instance="b"}', values: 0x5}
      - {series: 'rumormill_members{job="old",instance="c"}', values: 3x5}
      - {series: 'rumormill_links{job="old",instance="c"}', values: 1x5}
    alert_rule_test:
      - eval_time: 3m
        alertname: RumormillMemberUnreachable
        exp_alerts:
          - exp_labels: {job: old, instance: c}
            exp_annotations: {summary: "c cannot reach all members: see `ctl members`"}
  # A single refusal, before which its series did not exist.
  - interval: 1m
    input_series:
      - {series: 'rumormill_redis_refusals_total{instance="a",command="other"}', values: 0x40}
      - {series: 'rumormill_redis_refusals_total{instance="a",command="eval"}', values: _x5 1x35}
    alert_rule_test:
      - eval_time: 6m
        alertname: RumormillRedisCommandRefused
        exp_alerts:
          - exp_labels: {instance: a, command: eval}
            exp_annotations: {summary: "a refuses the Redis command eval: its log has the remedy"}
      - eval_time: 30m
        alertname: RumormillRedisCommandRefused
  # Eviction keeps the store of "cache" 90 % full, and does not keep up on "stuck". It never frees the unnamed set.
  - interval: 1m
    input_series:
      - {series: 'rumormill_eviction_enabled{instance="cache"}', values: 1x60}
      - {series: 'rumormill_capacity{instance="cache",table="store_memory_bytes"}', values: 100x60}
      - {series: 'rumormill_used{instance="cache",table="store_memory_bytes"}', values: 0 50 90x58}
      - {series: 'rumormill_free{instance="cache",table="store_memory_bytes"}', values: 100 50 10x58}
      - {series: 'rumormill_capacity{instance="cache",table="set_values"}', values: 100x60}
      - {series: 'rumormill_used{instance="cache",table="set_values"}', values: 0 50 90x58}
      - {series: 'rumormill_free{instance="cache",table="set_values"}', values: 100 50 10x58}
      - {series: 'rumormill_eviction_enabled{instance="stuck"}', values: 1x60}
      - {series: 'rumormill_capacity{instance="stuck",table="store_keys"}', values: 100x60}
      - {series: 'rumormill_used{instance="stuck",table="store_keys"}', values: 95x60}
      - {series: 'rumormill_eviction_enabled{instance="plain"}', values: 0x60}
      - {series: 'rumormill_capacity{instance="plain",table="store_keys"}', values: 100x60}
      - {series: 'rumormill_used{instance="plain",table="store_keys"}', values: 0 50 90x58}
      - {series: 'rumormill_free{instance="plain",table="store_keys"}', values: 100 50 10x58}
    alert_rule_test:
      - eval_time: 60m
        alertname: RumormillTableNearlyFull
        exp_alerts:
          - exp_labels: {instance: cache, table: set_values}
            exp_annotations: {summary: "cache: set_values is 90% full"}
          - exp_labels: {instance: stuck, table: store_keys}
            exp_annotations: {summary: "stuck: store_keys is 95% full"}
          - exp_labels: {instance: plain, table: store_keys}
            exp_annotations: {summary: "plain: store_keys is 90% full"}
      - eval_time: 60m
        alertname: RumormillTableFillsUp
        exp_alerts:
          - exp_labels: {instance: cache, table: set_values}
            exp_annotations: {summary: "cache: set_values will be full within a day at this rate"}
          - exp_labels: {instance: plain, table: store_keys}
            exp_annotations: {summary: "plain: store_keys will be full within a day at this rate"}
