exe = executable('interop_flock', 'flock.c', link_with: file_contenders,
    dependencies: [internal_dep, cmocka])
test('interop_flock', exe, suite: 'system', protocol: 'tap',
     env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 60)
