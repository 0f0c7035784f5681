# file: in one process, against power cuts and restores, and with many.
file_parties = static_library('file_parties', 'parties.c', dependencies: internal_dep)
file_parties_inc = include_directories('.')
foreach name : ['holding', 'loss', 'refusals', 'speed', 'tokens', 'waiting']
  exe = executable('file_' + name, name + '.c', link_with: file_parties, dependencies: [internal_dep, ran_dep, cmocka])
  test('file_' + name, exe, suite: 'system', protocol: 'tap', env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 120,
       kwargs: name in ['holding', 'refusals', 'speed'] ? run_alone : {})
endforeach
