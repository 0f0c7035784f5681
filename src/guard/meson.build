# The guard rules and records, which are also compiled into each module that has a guard store.
guard_shared = files('record.c', 'record_codec.c', 'rule.c')

# The same, plus what only local stores need.
guard_sources = guard_shared + files(
  'wait_queue.c',
)
