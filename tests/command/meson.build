# The unit tests of the command, and the helpers of the bats files.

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
  test(name, program, suite: 'command', protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'],
       timeout: 30)
endforeach

if not portable # That build has no supervisor.
  # The linker redirects these functions to virtual_run.c.
  supervision_wraps = []
  foreach name : ['fork', 'kill', 'poll', 'read', 'signalfd', 'sigtimedwait', 'socketpair', 'waitid',
      'waitpid', '__poll_chk']
    supervision_wraps += '-Wl,--wrap=' + name
  endforeach
  supervision = executable(
    'test_cli_supervision',
    'test_supervision.c',
    'virtual_run.c',
    objects: pawl.extract_objects('supervisor/deadlines.c', 'supervisor/events.c',
        'supervisor/frontend.c', 'supervisor/supervisor.c'),
    link_args: supervision_wraps,
    dependencies: [base_dep, jansson],
  )
  test('cli_supervision', supervision, suite: 'command', protocol: 'tap', timeout: 60)
endif

executable('deny_syscall', 'deny_syscall.c')
shared_module('fake_statfs', 'fake_statfs.c')
executable(
  'patient_pawl',
  'patient_inspect.c',
  objects: pawl.extract_all_objects(recursive: false),
  link_args: '-Wl,--wrap=pawl_inspect',
  dependencies: [base_dep, libpawl_dep, jansson],
)
