# Most of these tests start their own etcd servers. The transport and offline tests need none.
if 'etcd' in get_option('backends')
  foreach name, timeout : {'access': 600, 'cluster': 600, 'cleanup': 300, 'holding': 600,
      'pipeline': 600, 'queue': 600, 'restore': 600, 'scale': 600, 'shared': 300}
    exe = executable('etcd_' + name, name + '.c', 'common.c', 'slow_close.c',
        dependencies: [libpawl_dep, base_dep, server_dep, test_support_dep, cmocka])
    test('etcd-' + name, exe, depends: [etcd_module, pawl], suite: 'system', protocol: 'tap',
        timeout: timeout,
         env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path()], priority: 2)
  endforeach
  etcd_transport = executable('etcd_transport', 'transport.c', '../../../../src/net/grpc.c',
      dependencies: [base_dep, nghttp2, tls_dep, cmocka, threads])
  test('etcd-transport', etcd_transport, suite: 'system', protocol: 'tap', timeout: 120,
      env: ['CMOCKA_MESSAGE_OUTPUT=TAP'])
  etcd_offline = executable('etcd_offline', 'offline.c', etcd_lock_sources,
      grpc_sources, etcd_messages[0],
      dependencies: [base_dep, http2_dep, protobuf_c, etcd_codec_dep, cmocka])
  test('etcd-offline', etcd_offline, suite: 'system', protocol: 'tap', timeout: 60,
      env: ['CMOCKA_MESSAGE_OUTPUT=TAP'])
endif
