# Tests of the file: backend. They need no server.
file_contenders = static_library('file_contenders', 'contenders.c', dependencies: internal_dep)
foreach name : ['holding', 'errors', 'operations', 'tokens', 'waiting']
  exe = executable('file_' + name, name + '.c', '../../lib/macos_files.c', link_with: file_contenders,
      dependencies: [internal_dep, test_support_dep, cmocka])
  test('file_' + name, exe, suite: 'system', protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'],
      timeout: 120)
  if name in ['holding', 'waiting']
    test('file_' + name + '_macos', exe, suite: 'system', protocol: 'tap',
        env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_TEST_MACOS_FILES=1'], timeout: 120)
  endif
endforeach
