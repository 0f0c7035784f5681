# The etcd module: gRPC of our own over nghttp2, messages by protobuf-c.
nghttp2 = dependency('libnghttp2')
protobuf_c = dependency('libprotobuf-c')
etcd_messages = custom_target('etcd-messages', input: 'etcd.proto', output: ['etcd.pb-c.h', 'etcd.pb-c.c'],
    command: [find_program('protoc-c'), '--proto_path=@CURRENT_SOURCE_DIR@', '--c_out=@OUTDIR@', '@INPUT@'])
etcd_codec = static_library('etcdcodec', etcd_messages, dependencies: protobuf_c, pic: true, c_args: '-w')
etcd_codec_dep = declare_dependency(link_with: etcd_codec)
etcd_recipe = files('ask.c', 'base.c', 'dial.c', 'doctor.c', 'etcd.c', 'lease.c', 'look.c', 'place.c')
etcd_wire = files('grpc.c', 'http2.c')
etcd_module = shared_module('pawl-etcd', etcd_recipe, 'date.c', 'guard.c', 'hub.c', guard_shared, etcd_wire, etcd_messages[0],
    name_prefix: '', link_with: etcd_codec, dependencies: [base_dep, nghttp2, protobuf_c, tls_dep], install: true,
    install_dir: modules_dir)
