# Network protocols. A dependency is required only if an enabled backend uses it.
needs_resp = 'redis' in backends or 'redlock' in backends
needs_http2 = 'etcd' in backends or 'kubernetes' in backends

pg_conninfo_sources = files('pg_conninfo.c')

if needs_resp or needs_http2
  openssl = is_wasm ? [] : dependency('openssl')
  tls = static_library('tls', is_wasm ? '../os/wasm/tls.c' : 'tls.c', 'tls_common.c',
      'tls_connect.c', dependencies: [base_dep, openssl], pic: true)
  tls_dep = declare_dependency(link_with: tls, dependencies: openssl)
endif

if needs_resp
  # Its inline functions fail -Wconversion.
  hiredis = dependency('hiredis', include_type: 'system')
  resp = static_library(
    'resp',
    'resp/acl.c',
    'resp/config.c',
    'resp/conn.c',
    'resp/doctor.c',
    'resp/errors.c',
    'resp/handshake.c',
    'resp/link.c',
    'resp/subscriber.c',
    dependencies: [base_dep, hiredis, tls_dep],
    pic: true,
  )
  resp_dep = declare_dependency(link_with: resp, dependencies: [hiredis, tls_dep])
  embed_lua = [find_program('python3'), files('resp/embed.py'), '@OUTPUT@', '@INPUT@']
endif

if needs_http2
  nghttp2 = dependency('libnghttp2')
  http2 = static_library('http2', 'http2.c', dependencies: [base_dep, nghttp2, tls_dep], pic: true)
  http2_dep = declare_dependency(link_with: http2, dependencies: [nghttp2, tls_dep])
  grpc_sources = files('grpc.c')
endif
