# Power cuts: powercut.c stands in for fsync, in this program and in the libraries that it loads.
guard_crash = executable('guard_crash', 'crash.c', '../../lib/powercut.c',
    include_directories: test_inc,
                         export_dynamic: true, dependencies: [libpawl_dep, server_dep, dl, cmocka])
foreach kind : guard_kinds_here
  foreach what : kind == 'sqlite-wal' ? ['', 'files'] : ['', 'files', 'dirs']
    test('guard-crash-' + kind + (what == '' ? '' : '-unflushed-' + what), guard_crash,
         args: [kind] + (what == '' ? [] : [what]), suite: 'system', protocol: 'tap',
         env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 300)
  endforeach
endforeach
foreach kind, module : guard_services
  foreach what : kind == 'redis' ? ['', 'unsaved'] : ['']
    test('guard-crash-' + kind + (what == '' ? '' : '-' + what), guard_crash,
        args: [kind] + (what == '' ? [] : [what]),
         depends: module, suite: 'system', protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'],
         timeout: 300)
  endforeach
endforeach
if 'postgresql' in get_option('backends') and 'redis' in get_option('backends')
  test('guard-failover', executable('guard_failover', 'failover.c',
      dependencies: [libpawl_dep, server_dep, cmocka]),
       depends: [guard_services['redis'], guard_services['postgresql'], pawl], suite: 'system',
       protocol: 'tap',
       env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path()], timeout: 300)
endif
# The bar holds for what is shipped: not under a sanitizer.
if get_option('b_sanitize') == 'none'
  guard_cost = executable('guard_cost', 'cost.c', c_args: sqlite.found() ? ['-DWITH_SQLITE'] : [],
                          dependencies: [base_dep, libpawl_dep,
                          cmocka] + (sqlite.found() ? [sqlite] : []))
  foreach kind : guard_kinds
    test('guard-cost-' + kind, guard_cost, args: [kind], suite: 'system', protocol: 'tap',
         env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 300, is_parallel: false, priority: -1)
  endforeach
  if 'postgresql' in get_option('backends') and 'redis' in get_option('backends')
    cost_services = executable('guard_cost_services', 'cost_services.c',
                               dependencies: [base_dep, libpawl_dep, libpawl_postgres_dep,
                               server_dep, cmocka, hiredis])
    foreach kind : ['redis', 'postgresql']
      test('guard-cost-' + kind, cost_services, args: [kind], depends: guard_services[kind],
      suite: 'system', protocol: 'tap',
           env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 300, is_parallel: false, priority: -1)
    endforeach
  endif
endif
