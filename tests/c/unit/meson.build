# Unit tests need no root access and no server. Tests of base/ and os/ link base_dep, and tests of
# the core link internal_dep.
unit_env = ['CMOCKA_MESSAGE_OUTPUT=TAP']
subdir('pawl')

unit_tests = {
  'adapter': {'dependencies': blocking_dep},
  'holder_info': {},
  'backoff': {},
  'client': {'dependencies': internal_dep,
      'sources': files('../lib/session_backend.c', '../lib/fault.c', '../lib/lease_backend.c')},
  'clock': {},
  'drive': {},
  'error': {'dependencies': internal_dep},
  'fence': {'dependencies': internal_dep},
  'file_name': {'dependencies': internal_dep},
  'heap_map': {'dependencies': internal_dep},
  'validity': {'dependencies': internal_dep},
  'list': {},
  'loss': {'dependencies': internal_dep, 'link_args': '-Wl,--wrap=clock_now_ns'},
  'mem_store': {'dependencies': internal_dep},
  'metrics': {'dependencies': internal_dep},
  'registry': {'dependencies': internal_dep},
  'os': {},
  'percent': {},
  'period': {},
  'process': {},
  'random': {},
  'resolve': {'link_args': ['-Wl,--wrap=getaddrinfo', '-Wl,--wrap=freeaddrinfo']},
  'token': {},
  'url': {},
  'utf8': {},
}
foreach component : ['attempt', 'event_queue', 'lease', 'local_queue', 'notifier', 'route', 'rtt',
                     'scheduler', 'session']
  unit_tests += {component: {'dependencies': internal_dep}}
endforeach
if needs_resp
  unit_tests += {'resp': {'dependencies': [base_dep, resp_dep]}}
endif
foreach name, needs : unit_tests
  exe = executable('test_' + name, 'test_' + name + '.c', needs.get('sources', []),
      include_directories: test_inc, link_args: needs.get('link_args', []),
                   dependencies: [needs.get('dependencies', base_dep), cmocka])
  test(name, exe, suite: 'unit', protocol: 'tap', env: unit_env, timeout: 90)
endforeach
