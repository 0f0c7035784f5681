hiredis = dependency('hiredis')
libpq = dependency('libpq')

# Starts real servers and injects network faults. Tests link it too.
servers = static_library(
  'servers',
  'harness/proxy.c',
  'harness/redis_cluster.c',
  'harness/server.c',
  'harness/server_etcd.c',
  'harness/server_mysql.c',
  'harness/server_kubernetes.c',
  'harness/server_postgres.c',
  'harness/server_redis.c',
  'harness/socket_owner.c',
  pg_conninfo_sources,
  c_args: [
    '-DSKEW_BUILT="' + meson.project_build_root() / 'tests/harness/skew.so"',
    '-DSKEW_INSTALLED="' + get_option('prefix') / modules_dir / 'skew.so"',
  ],
  dependencies: [base_dep, hiredis, libpq],
)
server_dep = declare_dependency(link_with: servers, dependencies: [base_dep, hiredis, libpq])
