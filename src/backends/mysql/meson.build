# Locks on MySQL and MariaDB.
mysql_deps = [base_dep, blocking_dep, dl]
mysql_module = shared_module(
  'pawl-mysql',
  'config.c',
  'doctor.c',
  'fence.c',
  'lease.c',
  is_wasm ? '../../os/wasm/mariadb.c' : 'library.c',
  'module.c',
  'schema.c',
  'session.c',
  dependencies: mysql_deps,
  kwargs: module_options,
)
