hiredis = dependency('hiredis')
jansson = dependency('jansson')
libpq = dependency('libpq')

# The history checker. Tests link it too.
history = static_library(
  'history',
  'history/history.c',
  'history/history_check.c',
  include_directories: [include, source],
)
history_dep = declare_dependency(link_with: history, include_directories: source)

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

lab_sources = files(
  '../cli/common/secrets.c',
  'main.c',
  'harness/command.c',
  'harness/measure.c',
  'harness/sandbox.c',
  'harness/worker.c',
  'naive/etcd.c',
  'naive/file.c',
  'naive/naive.c',
  'naive/postgresql.c',
  'naive/redis.c',
  'scenarios/etcd.c',
  'scenarios/file.c',
  'scenarios/fixture.c',
  'scenarios/herd.c',
  'scenarios/late_duplicate.c',
  'scenarios/list.c',
  'scenarios/lost_reply.c',
  'scenarios/partition.c',
  'scenarios/pooler_starve.c',
  'scenarios/postgresql.c',
  'scenarios/redis_clock.c',
  'scenarios/redis_cluster.c',
  'scenarios/redis_failover.c',
  'scenarios/redlock.c',
  'scenarios/run.c',
  'scenarios/stale_release.c',
  'scenarios/table.c',
  'scenarios/trace.c',
  'scenarios/trace_json.c',
  'scenarios/wrapper_killed.c',
  'scenarios/zombie.c',
)
lab_deps = [history_dep, libpawl_dep, server_dep, jansson, threads, cc.find_library('m')]

pawl_lab = executable(
  'pawl-lab',
  lab_sources,
  dependencies: lab_deps,
  install: true,
)
