# The same suite runs for every guard store, through the public API of libpawl.so.
guard_contract = executable('guard_contract', 'fixture.c', 'guard.c', 'mirror.c', 'race.c',
    'starvation.c', dependencies: [base_dep, libpawl_dep, server_dep, cmocka])
guard_services = {}
foreach name : ['redis', 'etcd', 'postgresql', 'mysql']
  if name in server_backends
    guard_services += {name: contract_modules[name]}
  endif
endforeach
foreach store, module : {'dir': [], 'mem': []} + guard_services
  test('guard-' + store, guard_contract, args: [store], depends: module, suite: 'contract',
      protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 180)
endforeach
