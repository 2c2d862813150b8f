# Alerting rules for Prometheus. They expect one scrape job per cluster, with "rumormill" in its name.
# Test: promtool test rules testing/campaigns/service/alerts-test.yml
groups:
  - name: rumormill
    rules:
      - alert: RumormillDown
        expr: up{job=~".*rumormill.*"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is not responding"
      - alert: RumormillUnhealthy
        expr: rumormill_healthy == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is unhealthy: see its /health"
      - alert: RumormillMemberUnreachable
        # A node that started after a member shut down cannot know why it is gone, so the highest count in the job applies.
        expr: >
          rumormill_members - 1 - rumormill_links
          > on (job) group_left max by (job) (rumormill_departed_members or 0 * rumormill_members)
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} cannot reach all members: see `ctl members`"
      - alert: RumormillTableFull
        # A store that rejects long values still has some free memory.
        expr: >
          rumormill_free{table=~".*_bytes"} < 256 or rumormill_free{table!~".*_bytes"} == 0
          or rumormill_free{table="store_memory_bytes"} < 0.01 * rumormill_capacity
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.table }} is full, and writes are rejected"
      - alert: RumormillTableNearlyFull
        # Eviction keeps a healthy store 90 % full.
        expr: >
          rumormill_used / rumormill_capacity >= 0.8
          unless (rumormill_used{table=~"store_.*"} / rumormill_capacity < 0.95
          and ignoring (table) rumormill_eviction_enabled == 1)
        for: 5m
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.table }} is {{ $value | humanizePercentage }} full"
      - alert: RumormillWritesRejected
        expr: increase(rumormill_refused_full_writes_total[5m]) > 0
        annotations:
          summary: "{{ $labels.instance }} rejects writes because its {{ $labels.kind }} is full"
      - alert: RumormillRedisCommandRefused
        # Some clients hide the error. The series of a command starts with its first refusal, which `increase` misses.
        expr: >
          increase(rumormill_redis_refusals_total[15m]) > 0
          or (rumormill_redis_refusals_total > 0 unless rumormill_redis_refusals_total offset 15m)
        annotations:
          summary: "{{ $labels.instance }} refuses the Redis command {{ $labels.command }}: its log has the remedy"
      - alert: RumormillTableFillsUp
        expr: >
          predict_linear(rumormill_free[6h], 86400) < 0
          unless (rumormill_free{table=~"store_.*"} and ignoring (table) rumormill_eviction_enabled == 1)
        for: 30m
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.table }} will be full within a day at this rate"
      - alert: RumormillClockAhead
        expr: rumormill_clock_ahead_seconds != 0
        for: 5m
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value }} s from most other members"
