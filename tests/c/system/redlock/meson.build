if 'redlock' not in get_option('backends')
  subdir_done()
endif

redlock_votes = executable('redlock_votes', 'votes.c', objects: redlock_module.extract_objects('votes.c'),
    dependencies: [base_dep, resp_dep, cmocka])
test('redlock-votes', redlock_votes, suite: 'system', protocol: 'tap',
    env: ['CMOCKA_MESSAGE_OUTPUT=TAP'])

# test_redlock.py runs the remaining programs.
executable('redlock_pipeline', 'pipeline.c', link_args: '-Wl,--wrap=malloc,--wrap=calloc',
    objects: redlock_module.extract_all_objects(recursive: false),
    dependencies: [base_dep, resp_dep, test_support_dep, cmocka, dl])
executable('redlock_adversary', 'adversary.c', dependencies: [base_dep, test_support_dep, dl])

# Two mutants of the module, each with one broken script, show that the adversary finds faults.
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
  shared_module(
    mutant + '-redlock',
    mutant_scripts,
    objects: redlock_module.extract_objects(redlock_files),
    name_prefix: '',
    dependencies: [base_dep, resp_dep],
  )
endforeach
