# promtool test rules alerts_test.yml
rule_files: [rules.yml, alerts.yml]
evaluation_interval: 1m
tests:
  - name: contention fires when most attempts find the lock busy
    interval: 1m
    input_series:
      - series: 'pawl_acquire_total{class="nightly",result="granted"}'
        values: '1+0x20'
      - series: 'pawl_acquire_total{class="nightly",result="busy"}'
        values: '0+1x20'
      - series: 'pawl_acquire_total{class="calm",result="granted"}'
        values: '0+9x20'
      - series: 'pawl_acquire_total{class="calm",result="busy"}'
        values: '0+1x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: PawlContention
        exp_alerts: []
      - eval_time: 12m
        alertname: PawlContention
        exp_alerts:
          - exp_labels: {class: nightly, severity: warning}
            exp_annotations:
              summary: 'Most attempts to acquire nightly find it busy'
              description: 'Find the holder with pawl who nightly or pawl ls, using the same user and URL as the job. Check for a hung job, longer hold times or more callers.'
    promql_expr_test:
      - expr: class:pawl_acquire:rate5m{class="nightly",result="busy"} * 60
        eval_time: 10m
        exp_samples: [{labels: '{class="nightly",result="busy"}', value: 1}]
  - name: a lost lock and a stale write fire their alerts
    interval: 1m
    input_series:
      - series: 'pawl_lost_total{class="c",reason="expired"}'
        values: '0x5 1x5'
      - series: 'pawl_lost_total{class="c",reason="max_hold"}'
        values: '0x10'
      - series: 'pawl_stale_rejections_total{class="c"}'
        values: '0x5 1x5'
      - series: 'pawl_lock_waiters{class="c",instance="a"}'
        values: '2x10'
      - series: 'pawl_lock_waiters{class="c",instance="b"}'
        values: '3x10'
    alert_rule_test:
      - eval_time: 5m
        alertname: PawlLockLost
        exp_alerts: []
      - eval_time: 8m
        alertname: PawlLockLost
        exp_alerts:
          - exp_labels: {class: c, reason: expired, severity: critical}
            exp_annotations:
              summary: 'A lock of class c was lost while it was held (expired)'
              description: 'Reasons: expired (not renewed within the TTL), revoked (no longer listed as the holder), session (connection closed), supervisor (pawl was killed or stopped).'
      - eval_time: 8m
        alertname: PawlHeldTooLong
        exp_alerts: []
      - eval_time: 8m
        alertname: PawlStaleWrite
        exp_alerts:
          - exp_labels: {class: c, severity: critical}
            exp_annotations:
              summary: 'A fence rejected a write from a stale holder of c'
              description: 'The data is unchanged, but a client kept working after losing its lock. Its log shows both tokens.'
    promql_expr_test:
      - expr: lock_waiters_total
        eval_time: 5m
        exp_samples: [{labels: 'lock_waiters_total{class="c"}', value: 5}]
  - name: alerts fire when the first run of a job fails
    interval: 1m
    input_series:
      - series: 'up{job="node",instance="db1"}'
        values: '1x200'
      - series: 'pawl_acquire_total{class="c",result="unreachable",job="node",instance="db1"}'
        values: '_x19 1x180'
      - series: 'pawl_acquire_total{class="c",result="timeout",job="node",instance="db1"}'
        values: '_x19 1x180'
      - series: 'pawl_acquire_total{class="quiet",result="unreachable",job="node",instance="db1"}'
        values: '_x19 0x180'
      - series: 'pawl_lost_total{class="c",reason="revoked",job="node",instance="db1"}'
        values: '_x79 1x120'
      - series: 'pawl_lost_total{class="c",reason="max_hold",job="node",instance="db1"}'
        values: '_x79 1x120'
      - series: 'pawl_stale_rejections_total{class="c",job="node",instance="db1"}'
        values: '_x79 1x120'
      # This instance was not scraped for a while, so its counter reflects old events.
      - series: 'up{job="node",instance="db2"}'
        values: '1x5 _x60 1x130'
      - series: 'pawl_acquire_total{class="old",result="unreachable",job="node",instance="db2"}'
        values: '7x5 _x60 7x130'
    alert_rule_test:
      - eval_time: 18m
        alertname: PawlServiceTrouble
        exp_alerts: []
      - eval_time: 22m
        alertname: PawlServiceTrouble
        exp_alerts: &firing_alerts
          - exp_labels: {class: c, severity: critical}
            exp_annotations:
              summary: 'Cannot acquire c: the service is unreachable, denies access or is unsafe'
              description: 'Run pawl doctor with the URL of the job.'
      - eval_time: 33m
        alertname: PawlServiceTrouble
        exp_alerts: *firing_alerts
      - eval_time: 41m
        alertname: PawlServiceTrouble
        exp_alerts: []
      - eval_time: 70m
        alertname: PawlServiceTrouble
        exp_alerts: []
      - eval_time: 22m
        alertname: PawlTimeouts
        exp_alerts:
          - exp_labels: {class: c, severity: warning}
            exp_annotations:
              summary: 'A client timed out waiting for c'
              description: 'Find the holder with pawl who c or pawl ls, using the same user and URL as the job.'
      - eval_time: 82m
        alertname: PawlLockLost
        exp_alerts:
          - exp_labels: {class: c, reason: revoked, severity: critical}
            exp_annotations:
              summary: 'A lock of class c was lost while it was held (revoked)'
              description: 'Reasons: expired (not renewed within the TTL), revoked (no longer listed as the holder), session (connection closed), supervisor (pawl was killed or stopped).'
      - eval_time: 82m
        alertname: PawlHeldTooLong
        exp_alerts:
          - exp_labels: {class: c, severity: warning}
            exp_annotations:
              summary: 'A holder of c exceeded its maximum hold time'
              description: 'Check whether the job hung, or increase --max-hold.'
      - eval_time: 82m
        alertname: PawlStaleWrite
        exp_alerts:
          - exp_labels: {class: c, severity: critical}
            exp_annotations:
              summary: 'A fence rejected a write from a stale holder of c'
              description: 'The data is unchanged, but a client kept working after losing its lock. Its log shows both tokens.'
  - name: alerts fire after 26 hours without a successful run
    interval: 1m
    input_series:
      - series: 'pawl_run_last_success_timestamp_seconds{class="never"}'
        values: '_x1599 0x1700'
      - series: 'pawl_run_last_success_timestamp_seconds{class="once"}'
        values: '60x3300'
    alert_rule_test:
      - eval_time: 1555m
        alertname: PawlNoSuccess
        exp_alerts: []
      - eval_time: 1610m # The class "never" has just failed for the first time and must not fire.
        alertname: PawlNoSuccess
        exp_alerts:
          - exp_labels: {class: once, severity: critical}
            exp_annotations:
              summary: 'No run of once has succeeded for 26 hours'
              description: 'See pawl_run_last_exit_code. The 26-hour threshold assumes a daily job.'
      - eval_time: 1610m
        alertname: PawlNeverSucceeded
        exp_alerts: []
      - eval_time: 3180m
        alertname: PawlNeverSucceeded
        exp_alerts:
          - exp_labels: {class: never, severity: critical}
            exp_annotations:
              summary: 'No run of never has succeeded since the first attempt at least 26 hours ago'
              description: 'See pawl_run_last_exit_code. The 26-hour threshold assumes a daily job.'
