# Fuzz targets. In ./check each runs its corpus and some changed copies of it by driver.c; with -Dfuzz=true (clang) each is
# a libFuzzer program (./check --fuzz SECONDS). A target is one file fuzz_NAME.c and one folder corpus/NAME.
fuzz_folders = include_directories('../../cli', '../../src/redis', '../../src/etcd')
fuzz_lockfile = files('../../src/file/counter_clock.c',
                      '../../src/file/lockfile.c', '../../src/file/name.c', '../../src/file/place.c')
fuzz_targets = {
  'about': [[], base_dep],
  'guard': [[], internal_dep],
  'file': [[], internal_dep],
  'config': [files('../../cli/cli.c', '../../cli/config.c'), internal_dep],
  'history': [[], history_json_dep],
  'lockfile': [fuzz_lockfile, base_dep], # includes counter.c
  'url': [[], base_dep],
}
if 'redis' in get_option('backends')
  fuzz_redis = [redis_scripts]
  foreach redis_source : redis_sources[0]
    if not '@0@'.format(redis_source).contains('hub.c') # included by the target
      fuzz_redis += redis_source
    endif
  endforeach
  fuzz_targets += {'redis': [fuzz_redis, [internal_dep, resp_dep]]}
endif
if 'redlock' in get_option('backends')
  fuzz_targets += {'redlock': [redlock_sources, [internal_dep, resp_dep]]}
endif
if 'etcd' in get_option('backends')
  fuzz_targets += {'etcd': [[etcd_recipe, etcd_messages[0]], [base_dep, protobuf_c, tls_dep, etcd_codec_dep]], # includes hub.c
                   'http2': [etcd_wire, [base_dep, nghttp2, tls_dep]]}
endif

fuzz_flags = get_option('fuzz') ? ['-fsanitize=fuzzer'] : []
foreach name, needs : fuzz_targets
  sources = ['fuzz_' + name + '.c'] + needs[0] + (get_option('fuzz') ? [] : files('driver.c'))
  exe = executable('fuzz_' + name, sources, dependencies: needs[1], include_directories: fuzz_folders,
                   link_args: fuzz_flags)
  if not get_option('fuzz')
    test('fuzz_' + name, exe, args: meson.current_source_dir() / 'corpus' / name, suite: 'fuzz', protocol: 'tap',
         timeout: 60)
  endif
endforeach
