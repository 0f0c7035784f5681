# A guard store in an SQLite file. This module has no locks.
shared_module(
  'pawl-guard-sqlite',
  'guard.c',
  guard_sources,
  dependencies: [base_dep, sqlite],
  kwargs: module_options,
)
