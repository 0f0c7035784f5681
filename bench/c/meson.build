# bench/build builds these programs on demand. They are not installed.
bench_args = {'build_by_default': false, 'include_directories': source}
bench_deps = [base_dep, libpawl_dep, threads, cc.find_library('m')]

executable(
  'pawl-bench',
  '../../cli/common/secrets.c',
  cli_output,
  'callers.c',
  'contended.c',
  'driver.c',
  'driver_etcd.c',
  'driver_file.c',
  'driver_postgresql.c',
  'driver_redis.c',
  'driver_redlock.c',
  'main.c',
  'many_locks.c',
  'measure.c',
  'output.c',
  'proxy.c',
  'redis_baseline.c',
  'service.c',
  'uncontended.c',
  etcd_messages[0],
  grpc_sources,
  pg_conninfo_sources,
  dependencies: [bench_deps, etcd_codec_dep, hiredis, http2_dep, protobuf_c,
                 dependency('jansson'), dependency('libpq')],
  kwargs: bench_args,
)
executable('probe', 'probe.c', 'measure.c', dependencies: bench_deps, kwargs: bench_args)
