# A target consists of fuzz_NAME.c and corpus/NAME. By default, driver.c runs the corpus and some
# mutations of it. With -Dfuzz=true (clang only), each target is a libFuzzer program.
fuzz_lockfile = files('../../../src/backends/file/token_clock.c', '../../../src/backends/file/lockfile.c',
    '../../../src/backends/file/sweep.c', '../../../src/backends/file/fence_file.c',
    '../../../src/backends/file/wait_queue.c',
    '../../../src/backends/file/name.c', '../../../src/backends/file/directory.c')
fuzz_targets = {
  'holder_info': [[], base_dep],
  'fence': [[], internal_dep],
  'file': [[], internal_dep],
  'config': [cli_output + files('../../../cli/common/config.c'), [internal_dep, jansson]],
  'lockfile': [fuzz_lockfile, base_dep], # includes token.c
  'url': [[], base_dep],
}
if 'redis' in get_option('backends')
  fuzz_targets += {'redis': [[redis_scripts, redis_sources[0]], [internal_dep, resp_dep]]}
endif
if 'redlock' in get_option('backends')
  fuzz_targets += {'redlock': [redlock_sources, [internal_dep, resp_dep]]}
endif
if 'etcd' in get_option('backends')
  fuzz_etcd = ['etcd_transport.c', etcd_lock_sources, etcd_messages[0]]
  fuzz_etcd_deps = [base_dep, protobuf_c, tls_dep, etcd_codec_dep]
  fuzz_targets += {'etcd': [fuzz_etcd, fuzz_etcd_deps],
                   'etcd_batches': [['script.c', fuzz_etcd], fuzz_etcd_deps],
                   'http2': [grpc_sources, [base_dep, http2_dep]]}
endif

# These targets link a module's objects. The last list has the functions that the target replaces.
fuzz_modules = {
  'postgresql': [['script.c', 'sql_server.c'], []],
  'mysql': [['script.c', 'sql_server.c'], []],
  'kubernetes': [['script.c'], ['resolve_connect_next', 'clock_wait_fd', 'http2_connect',
      'http2_start', 'http2_write', 'http2_wait', 'http2_finish']],
}
foreach name, needs : fuzz_modules
  if name in get_option('backends')
    wraps = []
    foreach function : needs[1]
      wraps += '-Wl,--wrap=' + function
    endforeach
    objects = get_variable(name + '_module').extract_all_objects(recursive: false)
    fuzz_targets += {name: [needs[0],
        [get_variable(name + '_deps'), declare_dependency(link_args: wraps)], objects]}
  endif
endforeach

fuzz_flags = get_option('fuzz') ? ['-fsanitize=fuzzer'] : []
foreach name, needs : fuzz_targets
  sources = ['fuzz_' + name + '.c'] + needs[0] + (get_option('fuzz') ? [] : files('driver.c'))
  exe = executable('fuzz_' + name, sources, dependencies: needs[1], objects: needs.get(2, []),
      link_args: fuzz_flags)
  if not get_option('fuzz')
    mutations = name in fuzz_modules ? '40' : '500' # each of their inputs makes a connection
    test('fuzz_' + name, exe, args: [meson.current_source_dir() / 'corpus' / name, mutations],
        suite: 'fuzz', protocol: 'tap', timeout: 60)
  endif
endforeach
