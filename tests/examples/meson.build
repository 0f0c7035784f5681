# Builds and tests the programs in examples/.
example_programs = []
foreach name : ['payment', 'twice']
  example_programs += executable('example_' + name, '../../examples/' + name + '.c',
      dependencies: libpawl_dep)
endforeach
if add_languages('cpp', native: false, required: false)
  example_programs += executable('example_ledger', '../../examples/ledger.cpp',
      dependencies: libpawl_dep)
  test('after-release', executable('after_release', 'after_release.cpp', dependencies: libpawl_dep),
      suite: 'cli')
endif
example_command = []
foreach service : cli_guard_servers
  example_command += [with_server, service, '--']
endforeach
test('examples', find_program('env'),
     args: example_command + [bats.full_path(), '--tap', files('examples.bats')],
     suite: 'cli', protocol: 'tap', depends: example_programs + [pawl],
     env: ['PAWL=' + pawl.full_path(), 'EXAMPLES_BUILT=' + meson.current_build_dir(),
     'WITH_SERVER=' + with_server.full_path()],
     timeout: 180, priority: 1)
