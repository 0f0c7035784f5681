# Redlock: three or five real instances for each test. examples: the scripts, message by message
# (steps.h). adversary: the
# same module as shipped, and one whose seal says yes and does nothing.
if 'redlock' in get_option('backends')
  redlock_env = ['CMOCKA_MESSAGE_OUTPUT=TAP']
  test('redlock-counterexamples',
      executable('redlock_counterexamples', 'counterexamples.c', 'steps.c', redlock_scripts,
      include_directories: source,
           dependencies: [base_dep, resp_dep, server_dep, cmocka]), suite: 'system',
           protocol: 'tap', env: redlock_env, timeout: 60)
  redlock_example = executable('redlock_example', files('../../../examples/redlock.c'),
      dependencies: libpawl_dep)
  test('redlock-faults', executable('redlock_faults', 'faults.c', 'cluster.c',
      dependencies: [libpawl_dep, base_dep, server_dep, test_support_dep, cmocka],
           c_args: '-DREDLOCK_EXAMPLE="' + redlock_example.full_path() + '"'),
       depends: [redlock_module, redlock_example, pawl], suite: 'system', protocol: 'tap',
       env: redlock_env + ['PAWL_BIN=' + pawl.full_path()], timeout: 300)
  test('redlock-recovery', executable('redlock_recovery', 'recovery.c', 'cluster.c',
      dependencies: [libpawl_dep, base_dep, server_dep, cmocka]),
       depends: [redlock_module, pawl], suite: 'system', protocol: 'tap',
       env: redlock_env + ['PAWL_BIN=' + pawl.full_path()], timeout: 300)
  test('redlock-doctor', executable('redlock_doctor', 'doctor.c', 'cluster.c',
      dependencies: [libpawl_dep, base_dep, server_dep, test_support_dep, cmocka]),
       depends: redlock_module, suite: 'system', protocol: 'tap', env: redlock_env, timeout: 180)
  test('redlock-error_messages',
      executable('redlock_error_messages', 'error_messages.c', 'cluster.c',
      dependencies: [libpawl_dep, base_dep, server_dep, cmocka]),
       depends: redlock_module, suite: 'system', protocol: 'tap', env: redlock_env, timeout: 180)
  test('redlock-tls', executable('redlock_tls', 'tls.c', 'cluster.c',
      dependencies: [libpawl_dep, base_dep, server_dep, test_support_dep, cmocka]),
       depends: redlock_module, suite: 'system', protocol: 'tap', env: redlock_env, timeout: 180)
  test('redlock-known_failures',
      executable('redlock_known_failures', 'known_failures.c', '../redis/probe.c',
      include_directories: include_directories('../redis'),
           dependencies: [libpawl_dep, base_dep, server_dep, cmocka, dl],
           c_args: '-DREDIS_MODULE="' + redlock_module.full_path() + '"'),
       depends: redlock_module, suite: 'system', protocol: 'tap', env: redlock_env, timeout: 300)

  # What each adversary runs against: the module as shipped, or with one script that lacks a rule.
  redlock_source = meson.project_source_root() / 'src/backends/redlock/lua'
  broken_modules = {}
  foreach how, broken : {'unsealed': 'commit.lua', 'hasty': 'recover.lua'}
    scripts = []
    foreach script : redlock_lua
      scripts += script == broken ? files(how / script) : files(redlock_source / script)
    endforeach
    generated = custom_target(how + '-scripts', output: how + '.c',
        depend_files: files(redlock_source / 'check_voter.lua', redlock_source / 'recover.lua'),
        command: [find_program('python3'), files('../../../src/net/resp/embed.py'), '@OUTPUT@',
        '@INPUT@'], input: scripts)
    broken_modules += {how: shared_module('pawl-' + how, redlock_sources[0], generated,
        name_prefix: '', include_directories: source,
        dependencies: [base_dep, resp_dep])}
  endforeach
  adversary = executable('redlock_adversary', 'adversary.c',
      dependencies: [base_dep, server_dep, threads, dl])
  foreach how, module : {'sealed': redlock_module, 'unsealed': broken_modules['unsealed'],
      'alone': redlock_module,
      'hasty': broken_modules['hasty']}
    test('redlock-' + how, adversary, args: [how, module], suite: 'system', protocol: 'tap',
        timeout: 1800,
         priority: 2)
  endforeach
endif
