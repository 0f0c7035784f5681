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
history_json_deps = [history_dep, base_dep, jansson]
history_json = static_library(
  'history_json',
  'history/history_json.c',
  dependencies: history_json_deps,
)
history_json_dep = declare_dependency(link_with: history_json, dependencies: history_json_deps)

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

# Tests link these too.
torture_overlaps = files('../src/backends/redis/slot.c', 'torture/overlaps.c')

lab_sources = files(
  '../cli/common/secrets.c',
  'main.c',
  'bench/bench.c',
  'bench/callers.c',
  'bench/contended.c',
  'bench/driver.c',
  'bench/driver_file.c',
  'bench/driver_postgresql.c',
  'bench/driver_redis.c',
  'bench/driver_redlock.c',
  'bench/many_locks.c',
  'bench/output.c',
  'bench/redis_baseline.c',
  'bench/uncontended.c',
  'harness/command.c',
  'harness/measure.c',
  'harness/sandbox.c',
  'harness/service.c',
  'harness/up.c',
  'harness/worker.c',
  'history/check.c',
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
  'torture/bank.c',
  'torture/bank_job.c',
  'torture/check.c',
  'torture/cluster.c',
  'torture/failover.c',
  'torture/nemesis.c',
  'torture/torture.c',
  'torture/workload.c',
)
lab_sources += torture_overlaps
lab_args = []
lab_deps = [history_json_dep, libpawl_dep, server_dep, jansson, threads, cc.find_library('m')]

# The etcd baseline uses the generated messages of the backend.
if 'etcd' in backends
  lab_sources += ['bench/driver_etcd.c', grpc_sources, etcd_messages[0]]
  lab_args += '-DLAB_ETCD'
  lab_deps += [http2_dep, protobuf_c, etcd_codec_dep]
endif

pawl_lab = executable(
  'pawl-lab',
  lab_sources,
  c_args: lab_args,
  dependencies: lab_deps,
  install: true,
)

# The measurements that only bench/run needs.
if 'postgresql' in backends
  executable(
    'probe',
    'bench/probe.c',
    'harness/measure.c',
    dependencies: [base_dep, libpawl_dep, libpawl_postgres_dep, hiredis, threads],
  )
endif
