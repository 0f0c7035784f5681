# A guard store in an SQLite file. This module has no locks.
sqlite_deps = [base_dep, sqlite]
sqlite_module = shared_module(
  'pawl-sqlite',
  'guard.c',
  dependencies: sqlite_deps,
  kwargs: module_options,
)
