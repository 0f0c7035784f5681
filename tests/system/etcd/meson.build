# etcd: real servers for each test, through pawl.h; one test runs pawl.
if 'etcd' in get_option('backends')
  foreach name, timeout : {'access': 600, 'cluster': 600, 'ends': 300, 'holding': 600, 'queue': 600, 'restore': 600, 'scale': 600}
    exe = executable('etcd_' + name, name + '.c', 'common.c', dependencies: [libpawl_dep, base_dep, server_dep, ran_dep, cmocka])
    test('etcd-' + name, exe, depends: [etcd_module, pawl], suite: 'system', protocol: 'tap', timeout: timeout,
         env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path()], priority: 2)
  endforeach
  etcd_wire_test = executable('etcd_wire_test', 'wire.c', '../../../src/etcd/grpc.c', include_directories: '../../../src/etcd',
      dependencies: [base_dep, nghttp2, tls_dep, cmocka, threads])
  test('etcd-wire', etcd_wire_test, suite: 'system', protocol: 'tap', timeout: 120, env: ['CMOCKA_MESSAGE_OUTPUT=TAP'])
  etcd_recipe_test = executable('etcd_recipe_test', 'recipe.c', etcd_recipe, '../../../src/etcd/date.c',
      '../../../src/etcd/hub.c', etcd_wire, etcd_messages[0],
      include_directories: '../../../src/etcd', dependencies: [base_dep, nghttp2, protobuf_c, tls_dep, etcd_codec_dep, cmocka])
  test('etcd-recipe', etcd_recipe_test, suite: 'system', protocol: 'tap', timeout: 60, env: ['CMOCKA_MESSAGE_OUTPUT=TAP'])
endif
