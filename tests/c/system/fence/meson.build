# powercut.c replaces fsync in this program and in the libraries that it loads.
fence_crash = executable('fence_crash', 'crash.c', '../../lib/powercut.c',
    include_directories: test_inc, export_dynamic: true, dependencies: [libpawl_dep, dl, cmocka])
foreach injected : [[], ['files'], ['dirs']]
  test('-unflushed-'.join(['fence-crash'] + injected), fence_crash, args: injected,
      suite: ['system', 'slow'], protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 300)
endforeach
