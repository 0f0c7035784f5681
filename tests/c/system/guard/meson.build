# powercut.c replaces fsync in this program and in the libraries that it loads.
guard_crash = executable('guard_crash', 'crash.c', '../../lib/powercut.c',
    include_directories: test_inc, export_dynamic: true,
    dependencies: [libpawl_dep, server_dep, dl, cmocka])
foreach injected : ['', 'files', 'dirs']
  test('guard-crash-dir' + (injected == '' ? '' : '-unflushed-' + injected), guard_crash,
      args: ['dir'] + (injected == '' ? [] : [injected]), suite: 'system', protocol: 'tap',
      env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 300)
endforeach
foreach store, module : guard_services
  foreach injected : store == 'redis' ? ['', 'unsaved'] : ['']
    test('guard-crash-' + store + (injected == '' ? '' : '-' + injected), guard_crash,
        args: [store] + (injected == '' ? [] : [injected]), depends: module, suite: 'system',
        protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 300)
  endforeach
endforeach
if 'postgresql' in get_option('backends') and 'redis' in get_option('backends')
  test('guard-failover', executable('guard_failover', 'failover.c',
      dependencies: [libpawl_dep, server_dep, cmocka]),
      depends: [guard_services['redis'], guard_services['postgresql'], pawl], suite: 'system',
      protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path()],
      timeout: 300)
endif
