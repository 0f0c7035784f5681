# Kills and stops the processes of pawl run on each backend.
run_worker = executable('run_worker', 'run_worker.c', include_directories: source,
    override_options: 'b_sanitize=none')
run_kill = executable('run_kill', 'run_kill.c',
    dependencies: [libpawl_dep, server_dep, test_support_dep, cmocka],
                      c_args: '-DPAWL_SQL="' + meson.project_build_root() / 'src/backends/postgresql/pawl.sql' + '"')
foreach backend : ['file', 'redis', 'redlock', 'postgresql', 'etcd']
  if backend == 'file' or backend in get_option('backends')
    test('run_kill_' + backend, run_kill, args: backend, suite: 'system', protocol: 'tap',
        depends: [pawl, run_worker],
         env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path(),
         'RUN_WORKER=' + run_worker.full_path()],
         timeout: 600)
  endif
endforeach

# Runs pawl in an interactive shell on a pseudoterminal.
run_editor = executable('run_editor', 'run_editor.c',
    override_options: 'b_sanitize=none') # TSan defers signals
test('run_pty', executable('run_pty', 'run_pty.c', 'terminal.c',
    dependencies: [server_dep, cmocka]), suite: 'system',
     protocol: 'tap', depends: [pawl, run_editor], timeout: 180,
     env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path(),
     'RUN_EDITOR=' + run_editor.full_path()] +
          (have_redis ? [] : ['NO_REDIS=1']))
