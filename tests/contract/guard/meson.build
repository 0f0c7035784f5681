# One suite, run for every kind of guard, through the public header and libpawl.so.
guard_contract = executable('guard_contract', 'fixture.c', 'guard.c', 'mirror.c', 'starvation.c',
    guard_shared, dependencies: [libpawl_dep, server_dep, cmocka])
guard_services = {}
foreach name : ['redis', 'etcd', 'postgresql']
  if name in server_backends
    guard_services += {name: contract_modules[name]}
  endif
endforeach
guard_kinds = ['dir'] + (sqlite.found() ? ['sqlite'] : [])
guard_kinds_here = guard_kinds + (sqlite.found() and find_program('sqlite3',
    required: false).found() ? ['sqlite-wal'] : [])
foreach kind : guard_kinds_here
  test('guard-' + kind, guard_contract, args: [kind], suite: 'contract', protocol: 'tap',
       env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 180)
endforeach
foreach kind, module : guard_services
  test('guard-' + kind, guard_contract, args: [kind], depends: module, suite: 'contract',
      protocol: 'tap',
       env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 180)
endforeach
