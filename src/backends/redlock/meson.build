# Locks on a quorum of independent Redis instances.
redlock_lua = ['acquire.lua', 'commit.lua', 'release.lua', 'verify.lua', 'recover.lua', 'list.lua']
redlock_lua_files = []
foreach script : redlock_lua
  redlock_lua_files += files('lua' / script)
endforeach

redlock_scripts = custom_target(
  'redlock-scripts',
  command: embed_lua,
  input: redlock_lua_files,
  depend_files: files('lua/check_voter.lua'),
  output: 'scripts.c',
)
redlock_files = files(
  'admin.c',
  'backend.c',
  'doctor.c',
  'errors.c',
  'fanout.c',
  'lock.c',
  'node.c',
  'notify.c',
  'recovery.c',
)
redlock_sources = [redlock_files, redlock_scripts]
redlock_module = shared_module(
  'pawl-redlock',
  redlock_sources,
  dependencies: [base_dep, resp_dep],
  kwargs: module_options,
)
