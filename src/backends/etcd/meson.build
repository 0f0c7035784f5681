# Locks on etcd, over gRPC.
protobuf_c = dependency('libprotobuf-c')
protoc = find_program('protoc-c')
etcd_messages = custom_target(
  'etcd-messages',
  command: [protoc, '--proto_path=@CURRENT_SOURCE_DIR@', '--c_out=@OUTDIR@', '@INPUT@'],
  input: 'etcd.proto',
  output: ['etcd.pb-c.h', 'etcd.pb-c.c'],
)
etcd_codec = static_library(
  'etcdcodec',
  etcd_messages,
  c_args: '-w',
  dependencies: protobuf_c,
  pic: true,
)
etcd_codec_dep = declare_dependency(link_with: etcd_codec)

# Tests link these files directly.
etcd_lock_sources = files(
  'admin.c',
  'backend.c',
  'batch.c',
  'cluster.c',
  'config.c',
  'conn.c',
  'doctor.c',
  'errors.c',
  'fixed.c',
  'identity.c',
  'lease.c',
  'lock.c',
  'notify.c',
  'period.c',
  'scan.c',
  'task.c',
  'token.c',
  'txn.c',
)
etcd_deps = [base_dep, etcd_codec_dep, http2_dep, protobuf_c]
etcd_module = shared_module(
  'pawl-etcd',
  'module.c',
  etcd_lock_sources,
  etcd_messages[0],
  grpc_sources,
  dependencies: etcd_deps,
  kwargs: module_options,
)
