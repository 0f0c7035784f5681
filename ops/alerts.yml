# Alerts for pawl. Adjust the thresholds for lock classes where contention is normal.
#
# increase() misses a counter whose first sample is already 1, as when a job's first run fails.
# Several alerts therefore also match new nonzero series. They require that the instance was up
# earlier, so that old events do not fire after a gap in scraping.
groups:
  - name: pawl-alerts
    rules:
      - alert: PawlContention
        expr: >
          sum by (class) (rate(pawl_acquire_total{result=~"busy|timeout"}[10m]))
          / sum by (class) (rate(pawl_acquire_total[10m])) > 0.5
          and sum by (class) (increase(pawl_acquire_total{result=~"busy|timeout"}[10m])) >= 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Most attempts to acquire {{ $labels.class }} find it busy'
          description: 'Find the holder with pawl who {{ $labels.class }} or pawl ls, using the same user and URL as the job. Check for a hung job, longer hold times or more callers.'
      - alert: PawlSlowAcquisition
        expr: histogram_quantile(0.95, sum by (class, le) (rate(pawl_lock_acquisition_duration_seconds_bucket[10m]))) > 30
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Over 5% of acquisitions of {{ $labels.class }} wait longer than 30 s'
          description: 'The 95th percentile is {{ $value | humanizeDuration }}. Reduce the hold time or split the lock.'
      - alert: PawlTimeouts
        expr: >
          sum by (class) (increase(pawl_acquire_total{result="timeout"}[15m])) > 0
          or sum by (class) (pawl_acquire_total{result="timeout"} unless pawl_acquire_total offset 15m and on (job, instance) (up offset 15m == 1)) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A client timed out waiting for {{ $labels.class }}'
          description: 'Find the holder with pawl who {{ $labels.class }} or pawl ls, using the same user and URL as the job.'
      - alert: PawlServiceTrouble
        expr: >
          sum by (class) (increase(pawl_acquire_total{result=~"unreachable|denied|unsafe"}[15m])) > 0
          or sum by (class) (pawl_acquire_total{result=~"unreachable|denied|unsafe"} unless pawl_acquire_total offset 15m and on (job, instance) (up offset 15m == 1)) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Cannot acquire {{ $labels.class }}: the service is unreachable, denies access or is unsafe'
          description: 'Run pawl doctor with the URL of the job.'
      - alert: PawlLockLost
        expr: >
          sum by (class, reason) (increase(pawl_lost_total{reason!="max_hold"}[1h])) > 0
          or sum by (class, reason) (pawl_lost_total{reason!="max_hold"} unless pawl_lost_total offset 1h and on (job, instance) (up offset 1h == 1)) > 0
        labels: {severity: critical}
        annotations:
          summary: 'A lock of class {{ $labels.class }} was lost while it was held ({{ $labels.reason }})'
          description: 'Reasons: expired (not renewed within the TTL), revoked (no longer listed as the holder), session (connection closed), supervisor (pawl was killed or stopped).'
      - alert: PawlStaleWrite
        expr: >
          sum by (class) (increase(pawl_stale_rejections_total[1h])) > 0
          or sum by (class) (pawl_stale_rejections_total unless pawl_stale_rejections_total offset 1h and on (job, instance) (up offset 1h == 1)) > 0
        labels: {severity: critical}
        annotations:
          summary: 'A fence rejected a write from a stale holder of {{ $labels.class }}'
          description: 'The data is unchanged, but a client kept working after losing its lock. Its log shows both tokens.'
      - alert: PawlHeldTooLong
        expr: >
          sum by (class) (increase(pawl_lost_total{reason="max_hold"}[1h])) > 0
          or sum by (class) (pawl_lost_total{reason="max_hold"} unless pawl_lost_total offset 1h and on (job, instance) (up offset 1h == 1)) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A holder of {{ $labels.class }} exceeded its maximum hold time'
          description: 'Check whether the job hung, or increase --max-hold.'
      - alert: PawlNoSuccess
        expr: time() - (pawl_run_last_success_timestamp_seconds > 0) > 26 * 3600
        labels: {severity: critical}
        annotations:
          summary: 'No run of {{ $labels.class }} has succeeded for 26 hours'
          description: 'See pawl_run_last_exit_code. The 26-hour threshold assumes a daily job.'
      - alert: PawlNeverSucceeded
        expr: pawl_run_last_success_timestamp_seconds == 0
        for: 26h
        labels: {severity: critical}
        annotations:
          summary: 'No run of {{ $labels.class }} has succeeded since the first attempt at least 26 hours ago'
          description: 'See pawl_run_last_exit_code. The 26-hour threshold assumes a daily job.'
      - alert: PawlRenewalsLate
        expr: max by (class, instance) (pawl_renewal_lag_seconds) > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Renewals of {{ $labels.class }} on {{ $labels.instance }} are {{ $value | humanizeDuration }} late'
          description: 'The service or the machine is slow. The lease may expire.'
