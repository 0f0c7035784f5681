subdir('etcd')
subdir('guard')
subdir('postgresql')
subdir('redis')
subdir('redlock')
subdir('run')
subdir('file')
if with_redis
  test('async_api', executable('async_api', 'async_api.c', files('../../lab/harness/measure.c'),
      dependencies: [libpawl_dep, history_dep, server_dep, cmocka]), suite: 'system',
      protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 480, kwargs: run_alone)
endif
if with_redis
  test('listing', executable('listing', 'listing.c', files('../../lab/harness/measure.c'),
      dependencies: [libpawl_dep, history_dep, server_dep, cmocka]), suite: 'system',
      protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 480, kwargs: run_alone)
endif
test('bench_targets', executable('bench_targets', 'bench_targets.c', bench_runner,
    dependencies: [base_dep, jansson, cmocka], include_directories: include_directories('../lib')),
    suite: 'system', protocol: 'tap', depends: [pawl, pawl_lab], is_parallel: false, priority: -1,
    timeout: 240,
    env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path(), 'PAWL_LAB=' + pawl_lab.full_path()])
test('models', find_program('../../models/check.sh'), args: '--test', suite: 'sim', timeout: 400,
    priority: 3)
