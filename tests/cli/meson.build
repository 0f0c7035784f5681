# The command, driven from outside by bats; one file is one test.
test('cli', executable('test_cli', 'test_output.c', cli_output,
    dependencies: [internal_dep, jansson, cmocka]),
     suite: 'cli', protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 30)
test('cli_nested', executable('test_nested', 'test_nested.c',
    files('../../cli/supervisor/nested.c', '../../cli/common/lock_name.c',
    '../../cli/common/options.c', '../../cli/common/secrets.c', '../../cli/common/config.c',
    '../../cli/supervisor/process_tree.c'), cli_output,
                              dependencies: [internal_dep, jansson, cmocka]),
     suite: 'cli', protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 30)
test('cli_tokens', executable('test_tokens', 'test_tokens.c', dependencies: [libpawl_dep, cmocka]),
     suite: 'cli', protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 30)

bats = find_program('bats')
cli_tests = [
  'detach',
  'docs',
  'file_safety',
  'hold',
  'metrics',
  'lock_directory',
  'commands_redis',
  'token',
  'usage',
  'who',
  'run',
  'guard',
]
if with_redis
  cli_tests += 'config'
endif
foreach name : cli_tests
  test('cli_' + name, bats, args: ['--tap', files(name + '.bats')], suite: 'cli', protocol: 'tap',
      depends: pawl,
       env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600, kwargs: name == 'who' ? run_alone : {})
endforeach
foreach shell : ['bash', 'zsh', 'fish']
  test('cli_completions_' + shell, find_program('python3'), args: [files('completions.py'), shell],
      suite: 'cli', protocol: 'tap',
       depends: pawl, env: ['PAWL_BIN=' + pawl.full_path()], timeout: 300)
endforeach
if have_redis
  test('cli_secrets', with_server,
      args: ['redis', '--', bats.full_path(), '--tap', files('secrets.bats')],
       suite: 'cli', protocol: 'tap', depends: [pawl, pawl_lab], timeout: 600,
       env: ['PAWL_BIN=' + pawl.full_path(), 'PAWL_LAB=' + pawl_lab.full_path()])
endif
faulty_guard = executable('faulty_guard', 'faulty_guard.c', dependencies: base_dep)
test('cli_guard_test', bats, args: ['--tap', files('guard_test.bats')], suite: 'cli',
    protocol: 'tap', depends: [pawl, faulty_guard],
     env: ['PAWL_BIN=' + pawl.full_path(), 'WRONG_GUARD=' + faulty_guard.full_path()], timeout: 600)
# With a Redis of their own, if there is one; else what needs it is skipped.
foreach name : ['fencing', 'guard_zombie']
  args = ['--tap', files(name + '.bats')]
  test('cli_' + name, have_redis ? with_server : bats,
       args: have_redis ? ['redis', '--', bats.full_path()] + args : args, suite: 'cli',
       protocol: 'tap', depends: pawl,
       env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600)
endforeach
# The same with etcd beside it, as far as they are there.
guard_servers = []
foreach name, there : {'redis': have_redis,
    'etcd': 'etcd' in get_option('backends') and find_program('etcd', required: false).found(),
                       'postgresql': 'postgresql' in get_option('backends')}
  if there
    guard_servers += guard_servers.length() == 0 ? [name, '--'] : [with_server.full_path(), name,
        '--']
  endif
endforeach
all_servers = guard_servers + (have_redis and 'redlock' in get_option('backends') ? [with_server.full_path(), 'redlock', '--'] : [])
test('cli_demo', all_servers.length() > 0 ? with_server : bats,
     args: (all_servers.length() > 0 ? all_servers + [bats.full_path()] : []) + ['--tap',
     files('demo.bats')],
     suite: 'cli', protocol: 'tap', depends: [pawl, pawl_lab],
     env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600)
test('cli_shutdown', all_servers.length() > 0 ? with_server : bats,
     args: (all_servers.length() > 0 ? all_servers + [bats.full_path()] : []) + ['--tap',
     files('shutdown.bats')],
     suite: 'cli', protocol: 'tap', depends: pawl, env: ['PAWL_BIN=' + pawl.full_path()],
     timeout: 600)
if guard_servers.length() > 0
  five = have_redis and 'redlock' in get_option('backends') ? [with_server.full_path(), 'redlock',
      '--'] : []
  foreach name : ['choosing', 'admin_commands', 'guard_services', 'leader', 'protocol',
      'without_a_lock', 'wrong_service']
    test('cli_' + name, with_server,
        args: guard_servers + (name in ['admin_commands', 'protocol'] ? five : []) +
         [bats.full_path(), '--tap', files(name + '.bats')],
         suite: 'cli', protocol: 'tap', depends: [pawl, pawl_lab],
         env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600,
         priority: 1)
  endforeach
  test('cli_lab_services', with_server, args: guard_servers + five +
       [bats.full_path(), '--tap', files('lab_services.bats')], suite: 'cli', protocol: 'tap',
       depends: [pawl, pawl_lab],
       env: ['PAWL_BIN=' + pawl.full_path(), 'PAWL_LAB=' + pawl_lab.full_path()], timeout: 600,
       priority: 1)
endif
if 'postgresql' in get_option('backends')
  test('cli_postgresql_schema', with_server,
       args: ['postgresql', 'wal_level', 'logical', '--', bats.full_path(), '--tap',
       files('postgresql_schema.bats')],
       suite: 'cli', protocol: 'tap', depends: [pawl, postgresql_module],
       env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600)
  test('cli_doctor_postgresql', with_server,
      args: ['postgresql', 'fsync', 'on', '--', bats.full_path(), '--tap',
      files('doctor_postgresql.bats')],
       suite: 'cli', protocol: 'tap', depends: pawl, env: ['PAWL_BIN=' + pawl.full_path()],
       timeout: 600)
endif
if 'etcd' in get_option('backends')
  if find_program('etcd', required: false).found()
    test('cli_etcd_auth', with_server,
        args: ['etcd', '--auth-token-ttl=1', '--bcrypt-cost=4', '--', bats.full_path(), '--tap',
        files('etcd_auth.bats')],
         suite: 'cli', protocol: 'tap', depends: [pawl, etcd_module],
         env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600)
  endif
  test('cli_doctor_etcd', bats, args: ['--tap', files('doctor_etcd.bats')], suite: 'cli',
      protocol: 'tap', depends: [pawl, etcd_module],
       env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600, priority: 2)
endif
if 'redlock' in all_servers and 'etcd' in all_servers and 'postgresql' in all_servers
  test('cli_token_clocks', with_server,
       args: all_servers + [bats.full_path(), '--tap', files('token_clocks.bats')],
       suite: 'cli', protocol: 'tap', depends: [pawl, skew_module], timeout: 600,
       env: ['PAWL_BIN=' + pawl.full_path(), 'SKEW_LIBRARY=' + skew_module.full_path()])
endif
test('cli_lock_names', bats, args: ['--tap', files('lock_names.bats')], kwargs: run_alone,
     suite: 'cli', protocol: 'tap', depends: [pawl, skew_module], timeout: 600,
     env: ['PAWL_BIN=' + pawl.full_path(), 'SKEW_LIBRARY=' + skew_module.full_path()])
foreach backend : ['file'] + get_option('backends')
  test('cli_lab_torture_' + backend, bats, args: ['--tap', files('lab_torture.bats')],
       suite: 'cli', protocol: 'tap', depends: [pawl, pawl_lab], timeout: 600,
       env: ['PAWL_BIN=' + pawl.full_path(), 'PAWL_LAB=' + pawl_lab.full_path(),
             'TORTURE_BACKEND=' + backend], priority: 2)
endforeach
lab_tests = ['lab_check', 'lab_cleanup', 'lab_run']
if with_redis
  lab_tests += 'lab_bench'
endif
if 'postgresql' in get_option('backends')
  lab_tests += 'lab_bank'
endif
foreach name : lab_tests
  test('cli_' + name, bats, args: ['--tap', files(name + '.bats')], suite: 'cli', protocol: 'tap',
      depends: [pawl, pawl_lab],
       env: ['PAWL_BIN=' + pawl.full_path(), 'PAWL_LAB=' + pawl_lab.full_path()], timeout: 600,
       priority: 2)
endforeach
if have_redis and 'redlock' in get_option('backends')
  test('cli_doctor_redlock', with_server,
      args: ['redlock', '--', bats.full_path(), '--tap', files('doctor_redlock.bats')],
       suite: 'cli', protocol: 'tap', depends: [pawl, redlock_module],
       env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600)
endif
if have_redis
  test('cli_doctor', with_server,
      args: ['redis', '--', bats.full_path(), '--tap', files('doctor.bats')], suite: 'cli',
       protocol: 'tap', depends: pawl, env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600,
       priority: 1)
  test('cli_break', with_server,
      args: all_servers + [bats.full_path(), '--tap', files('break.bats')], suite: 'cli',
       protocol: 'tap', depends: pawl, env: ['PAWL_BIN=' + pawl.full_path()], timeout: 600)
  test('cli_known_pitfalls', with_server,
      args: ['redis', '--', bats.full_path(), '--tap', files('known_pitfalls.bats')], suite: 'cli',
       protocol: 'tap', depends: [pawl, skew_module], env: ['PAWL_BIN=' + pawl.full_path()],
       timeout: 180)
  test('cli_run_redis', with_server,
      args: ['redis', '--', bats.full_path(), '--tap', files('run_redis.bats')], suite: 'cli',
       protocol: 'tap', depends: pawl, env: ['PAWL_BIN=' + pawl.full_path()], timeout: 180,
       priority: 2)
endif
