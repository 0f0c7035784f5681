# These tests start their own Redis instances.
if 'redlock' not in get_option('backends')
  subdir_done()
endif

redlock_example = executable(
  'redlock_example',
  files('../../../../examples/redlock.c'),
  dependencies: libpawl_dep,
)

redlock_tests = {
  'counterexamples': {'sources': ['steps.c', redlock_scripts], 'dependencies': [resp_dep]},
  'doctor': {},
  'error_messages': {},
  'faults': {'c_args': '-DREDLOCK_EXAMPLE="@0@"'.format(redlock_example.full_path())},
  'known_failures': {
    'sources': ['../redis/probe.c'],
    'dependencies': [libpawl_dep, dl],
    'c_args': '-DREDIS_MODULE="@0@"'.format(redlock_module.full_path()),
  },
  'pipeline': {
    'dependencies': [libpawl_dep, test_support_dep, resp_dep, dl],
    'c_args': '-DREDLOCK_MODULE="@0@"'.format(redlock_module.full_path()),
  },
  'recovery': {},
  'release': {},
  'repair': {},
  'tls': {},
}
foreach name, settings : redlock_tests
  test(
    'redlock-' + name,
    executable(
      'redlock_' + name,
      name + '.c',
      settings.get('sources', ['cluster.c']),
      c_args: settings.get('c_args', []),
      dependencies: [
        settings.get('dependencies', [libpawl_dep, test_support_dep]),
        base_dep,
        server_dep,
        cmocka,
      ],
    ),
    depends: [redlock_module, redlock_example, pawl],
    env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path()],
    suite: 'system',
    protocol: 'tap',
    timeout: 300,
  )
endforeach

# The adversary tests the real module, and two mutants that each have one broken script.
adversary_modules = {'token_order': redlock_module, 'mutual_exclusion': redlock_module}
foreach mutant, replaced : {'no_commit': 'commit.lua', 'no_voting_delay': 'recover.lua'}
  mutant_lua = []
  foreach script : redlock_lua
    script_dir = script == replaced ? mutant : '../../../../src/backends/redlock/lua'
    mutant_lua += files(script_dir / script)
  endforeach

  mutant_scripts = custom_target(
    mutant + '-scripts',
    command: [embed_lua, 'redlock_script'],
    input: mutant_lua,
    depend_files: [redlock_lua_files, redlock_lua_includes],
    output: mutant + '.c',
  )
  adversary_modules += {
    mutant: shared_module(
      mutant + '-redlock',
      mutant_scripts,
      objects: redlock_module.extract_objects(redlock_files),
      name_prefix: '',
      dependencies: [base_dep, resp_dep],
    ),
  }
endforeach

adversary = executable(
  'redlock_adversary',
  'adversary.c',
  dependencies: [base_dep, server_dep, threads, dl],
)
foreach mode, module : adversary_modules
  test(
    'redlock-' + mode,
    adversary,
    args: [mode, module],
    suite: 'system',
    protocol: 'tap',
    timeout: 1800,
    priority: 2,
  )
endforeach
