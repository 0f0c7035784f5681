# These tests link the backend's sources and need no server. See also tests/faults/etcd.
if 'etcd' in get_option('backends')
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
