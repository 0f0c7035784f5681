# Each test starts its own Redis server.
if 'redis' in get_option('backends')
  foreach name, timeout : {'access': 180, 'errors': 180, 'network': 300, 'queue': 300,
      'pipeline': 180, 'sentinel': 360, 'shared': 180, 'tokens': 180}
    exe = executable('redis_' + name, name + '.c', 'probe.c', 'contenders.c',
        dependencies: [libpawl_dep, server_dep, test_support_dep, cmocka, dl],
        c_args: '-DREDIS_MODULE="' + redis_module.full_path() + '"')
    test('redis-' + name, exe, depends: redis_module, suite: 'system', protocol: 'tap',
         env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: timeout, priority: 1)
  endforeach

  exe = executable('redis_cluster', 'cluster.c', 'probe.c', '../../../../src/backends/redis/slot.c',
      '../../../../lab/harness/command.c', '../../../../lab/torture/cluster.c',
      dependencies: [libpawl_dep, server_dep, test_support_dep, cmocka, dl, jansson],
      c_args: '-DREDIS_MODULE="' + redis_module.full_path() + '"')
  foreach layout : ['slot', 'spread']
    test('redis-cluster-' + layout, exe, args: layout, depends: redis_module, suite: 'system',
         protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 600, priority: 1)
  endforeach
endif
