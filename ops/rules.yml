# Recording rules for pawl. The lock_* series are generic aliases for existing queries.
# `class` is the lock name up to the first ':' or '/'.
groups:
  - name: pawl
    rules:
      - record: lock_acquisition_duration_seconds_bucket
        expr: pawl_lock_acquisition_duration_seconds_bucket
      - record: lock_held_duration_seconds_bucket
        expr: pawl_lock_held_duration_seconds_bucket
      - record: lock_waiters_total
        expr: sum by (class) (pawl_lock_waiters)
      - record: class:pawl_acquire:rate5m
        expr: sum by (class, result) (rate(pawl_acquire_total[5m]))
      - record: class:pawl_lock_acquisition_duration_seconds:p95_5m
        expr: histogram_quantile(0.95, sum by (class, le) (rate(pawl_lock_acquisition_duration_seconds_bucket[5m])))
      - record: class:pawl_lock_held_duration_seconds:p95_5m
        expr: histogram_quantile(0.95, sum by (class, le) (rate(pawl_lock_held_duration_seconds_bucket[5m])))
