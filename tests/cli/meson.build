# Tests of the pawl and pawl-lab commands.

cli_unit_tests = {
  'cli': [files('test_output.c') + cli_output, internal_dep],
  'cli_nested': [
    files('test_nested.c', '../../cli/supervisor/nested.c', '../../cli/supervisor/process_tree.c')
    + files('../../cli/supervisor/grant.c') + cli_common,
    internal_dep,
  ],
  'cli_deadlines': [
    files('test_deadlines.c', '../../cli/supervisor/deadlines.c') + cli_common,
    internal_dep,
  ],
  'cli_process_tree': [
    files('test_process_tree.c', '../../cli/supervisor/process_tree.c'),
    internal_dep,
  ],
  'cli_tokens': [files('test_tokens.c'), libpawl_dep],
}
foreach name, inputs : cli_unit_tests
  program = executable('test_' + name, inputs[0], dependencies: [inputs[1], jansson, cmocka])
  test(name, program, suite: 'cli', protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'],
       timeout: 30)
endforeach

bats = find_program('bats')
deny_syscall = executable('deny_syscall', 'deny_syscall.c')
fake_statfs = shared_module('fake_statfs', 'fake_statfs.c')
patient_pawl = executable(
  'patient_pawl',
  'patient_inspect.c',
  objects: pawl.extract_all_objects(recursive: false),
  link_args: '-Wl,--wrap=pawl_inspect',
  dependencies: [base_dep, libpawl_dep, jansson],
)
cli_env = [
  'DENY_SYSCALL=' + deny_syscall.full_path(),
  'FAKE_STATFS=' + fake_statfs.full_path(),
  'PATIENT_PAWL=' + patient_pawl.full_path(),
  'PAWL_BIN=' + pawl.full_path(),
  'PAWL_LAB=' + pawl_lab.full_path(),
  'SKEW_LIBRARY=' + skew_module.full_path(),
  'WITH_SERVER=' + with_server.full_path(),
]

# Each entry holds the arguments of with-server for one available service.
cli_backends = get_option('backends')
cli_has_etcd = 'etcd' in cli_backends and find_program('etcd', required: false).found()
cli_redis = have_redis ? [['redis']] : []
cli_etcd = cli_has_etcd ? [['etcd']] : []
cli_postgresql = 'postgresql' in cli_backends ? [['postgresql']] : []
cli_mysql = 'mysql' in cli_backends ? [['mysql']] : []
cli_redlock = have_redis and 'redlock' in cli_backends ? [['redlock']] : []
cli_guard_servers = cli_redis + cli_etcd + cli_postgresql
cli_all_servers = cli_guard_servers + cli_redlock

# Each bats file is one meson test. Its settings are:
#   servers  the services to start for it
#   depends  the targets that it needs in addition to pawl
#   options  further arguments of test()
cli_tests = {
  'commands_redis': {},
  'containers': {'depends': [deny_syscall, fake_statfs]},
  'demo': {'servers': cli_all_servers, 'depends': pawl_lab},
  'detach': {},
  'docs': {},
  'file_safety': {},
  'guard': {},
  'guard_zombie': {'servers': cli_redis},
  'hold': {},
  'lock_directory': {},
  'lock_names': {'depends': skew_module},
  'metrics': {},
  'once_per': {
    'servers': cli_guard_servers + (have_redis ? [['redis_cluster']] : []),
    'depends': skew_module,
  },
  'recipes': {},
  'run': {'depends': patient_pawl},
  'shutdown': {'servers': cli_all_servers},
  'slots_and_sets': {'servers': cli_all_servers},
  'token': {},
  'usage': {},
  'who': {},
}

cli_lab = {'depends': pawl_lab, 'options': {'priority': 2}}
cli_tests += {'lab_check': cli_lab, 'lab_cleanup': cli_lab, 'lab_run': cli_lab}

if cli_guard_servers.length() > 0
  settings = {'depends': pawl_lab, 'options': {'priority': 1}}
  foreach name : ['choosing', 'guard_services', 'leader', 'without_a_lock', 'wrong_service']
    cli_tests += {name: settings + {'servers': cli_guard_servers}}
  endforeach
  foreach name : ['admin_commands', 'lab_services', 'protocol']
    cli_tests += {name: settings + {'servers': cli_all_servers}}
  endforeach
endif

if with_redis
  cli_tests += {'config': {}, 'lab_bench': cli_lab}
endif
if have_redis
  cli_tests += {
    'addresses': {},
    'break': {'servers': cli_all_servers, 'depends': patient_pawl},
    'doctor': {'servers': cli_redis, 'options': {'priority': 1}},
    'known_pitfalls': {'servers': cli_redis, 'depends': skew_module},
    'redis_cluster': {'servers': [['redis_cluster']], 'depends': redis_module},
    'redis_restricted': {'servers': cli_redis, 'depends': [redis_module, skew_module]},
    'run_redis': {'servers': cli_redis, 'options': {'priority': 2}},
    'secrets': {'servers': cli_redis, 'depends': pawl_lab},
  }
endif
if cli_redlock.length() > 0
  cli_tests += {'redlock_restricted': {'servers': cli_redlock, 'depends': redlock_module}}
  cli_tests += {'redis_proxies': {'servers': [['redlock'], ['redis_cluster']], 'depends': redis_module}}
  cli_tests += {'doctor_redlock': {'servers': cli_redlock, 'depends': redlock_module}}
endif

if 'postgresql' in cli_backends
  cli_tests += {
    'doctor_postgresql': {'servers': [['postgresql', 'fsync', 'on']]},
    'lab_bank': cli_lab,
    'pgpool': {'servers': cli_postgresql, 'depends': postgresql_module},
    'postgresql_schema': {
      'servers': [['postgresql', 'wal_level', 'logical']],
      'depends': postgresql_module,
    },
  }
endif

if 'mysql' in cli_backends
  cli_tests += {'mysql': {'depends': [mysql_module, skew_module, with_server]}}
endif

if 'etcd' in cli_backends
  cli_tests += {'doctor_etcd': {'depends': etcd_module, 'options': {'priority': 2}}}
endif
if cli_has_etcd
  cli_tests += {
    'etcd_auth': {
      'servers': [['etcd', '--auth-token-ttl=1', '--bcrypt-cost=4']],
      'depends': etcd_module,
    },
  }
endif

if cli_has_etcd and cli_redlock.length() > 0 and cli_postgresql.length() > 0
  cli_tests += {'url_forms': {'servers': cli_guard_servers + cli_mysql}}
  cli_login_servers = cli_redis + cli_redlock + cli_postgresql + [['etcd', '--bcrypt-cost=4']]
  cli_tests += {'credentials': {'servers': cli_login_servers}}
  cli_tests += {'token_clocks': {'servers': cli_all_servers, 'depends': skew_module}}
endif

foreach name, settings : cli_tests
  command = []
  foreach service : settings.get('servers', [])
    command += [with_server, service, '--']
  endforeach
  command += [bats.full_path(), '--tap', files(name + '.bats')]

  test('cli_' + name, find_program('env'), args: command, suite: 'cli', protocol: 'tap',
       depends: [pawl, settings.get('depends', [])], env: cli_env, timeout: 600,
       kwargs: settings.get('options', {}))
endforeach

if 'kubernetes' in cli_backends
  if_installed = 'command -v kube-apiserver >/dev/null && exec "$@"; ' + \
      'echo "1..0 # SKIP needs ./check --latest"'
  test('cli_kubernetes', find_program('sh'),
       args: ['-c', if_installed, 'sh', with_server, 'kubernetes', '--', bats.full_path(), '--tap',
              files('kubernetes.bats')],
       suite: 'cli', protocol: 'tap', depends: [pawl, kubernetes_module, skew_module], env: cli_env,
       timeout: 600, priority: 2)
endif

torture_backends = ['file'] + cli_backends
if have_redis
  torture_backends += ['redis-sentinel', 'redis-cluster', 'redis-spread']
endif
if 'postgresql' in cli_backends
  torture_backends += ['postgresql-standby', 'pgbouncer']
endif
foreach backend : torture_backends
  test('cli_lab_torture_' + backend, bats, args: ['--tap', files('lab_torture.bats')],
       suite: 'cli', protocol: 'tap', depends: [pawl, pawl_lab], timeout: 900,
       env: cli_env + ['TORTURE_BACKEND=' + backend], priority: 2)
endforeach

foreach shell : ['bash', 'zsh', 'fish']
  test('cli_completions_' + shell, find_program('python3'), args: [files('completions.py'), shell],
       suite: 'cli', protocol: 'tap', depends: pawl, env: cli_env, timeout: 300)
endforeach
