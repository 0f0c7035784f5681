subdir('etcd')
subdir('guard')
subdir('redis')
subdir('redlock')
subdir('run')
subdir('file')
if with_redis
  test('async_api', executable('async_api', 'async_api.c',
      dependencies: [libpawl_dep, history_dep, server_dep, cmocka]), suite: 'system',
      protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 480, kwargs: run_alone)
endif
if with_redis
  test('listing', executable('listing', 'listing.c', files('../../../lab/harness/measure.c'),
      dependencies: [libpawl_dep, history_dep, server_dep, cmocka]), suite: 'system',
      protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 480, kwargs: run_alone)
endif
