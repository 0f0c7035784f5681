# Two programs run for every backend: `contract` tests struct backend_ops, and `calls` tests pawl.h.
contract_common = static_library('contractcommon', 'main.c', 'fixtures.c', 'contender.c',
    '../lib/virtual_clock.c', '../lib/fault.c', '../lib/lease_backend.c', '../lib/macos_files.c',
    c_args: '-DPAWL_SQL="' + meson.project_build_root() / 'src/backends/postgresql/pawl.sql' + '"',
    include_directories: test_inc, dependencies: [base_dep, server_dep, cmocka])
contract_deps = [internal_dep, server_dep, test_support_dep, cmocka]
contract = executable('contract', 'backend_suite.c', 'basic.c', 'wait.c', 'limits.c', 'pipeline.c',
    include_directories: test_inc, link_whole: contract_common, dependencies: contract_deps)
calls = executable('calls', 'calls.c', 'calls_arguments.c', 'calls_async.c', 'calls_process.c',
    'calls_outage.c', 'calls_loss.c', 'calls_handles.c', 'calls_interrupt.c', 'calls_load.c',
    'calls_backlog.c', 'calls_slots.c', 'calls_sets.c', 'calls_fixed.c', 'calls_once.c',
    'calls_simulate.c', 'calls_nesting.c', 'network.c', include_directories: test_inc,
    link_whole: contract_common, dependencies: contract_deps)
contract_env = ['CMOCKA_MESSAGE_OUTPUT=TAP']

contract_modules = {'file': [], 'mem': [], 'fault': [], 'leased': [], 'minimal': []}
if 'redis' in server_backends
  foreach name : ['redis', 'redis-cluster', 'redis-spread']
    contract_modules += {name: [redis_module]}
  endforeach
endif
if 'redlock' in server_backends
  contract_modules += {'redlock': [redlock_module]}
endif
if 'postgresql' in server_backends
  contract_modules += {'postgresql': [postgresql_module], 'pgbouncer': [postgresql_module]}
endif
if 'mysql' in server_backends
  contract_modules += {'mysql': [mysql_module]}
endif
if 'etcd' in server_backends
  contract_modules += {'etcd': [etcd_module]}
endif
if 'kubernetes' in server_backends
  contract_modules += {'kubernetes': [kubernetes_module]}
endif
foreach name, module : contract_modules
  test('contract-' + name, contract, args: [name] + module, suite: 'contract', protocol: 'tap',
      env: contract_env, timeout: 300)
  if name not in ['fault', 'leased'] # The simulation runs the core on these.
    tier = name in ['redis-cluster', 'kubernetes'] ? ['CONTRACT_FULL_ONLY=1'] : []
    test('calls-' + name, calls, args: [name] + module, suite: 'contract', protocol: 'tap',
        env: contract_env + tier, timeout: 600, priority: module.length() > 0 ? 1 : 0)
  endif
endforeach
macos_programs = {'contract': contract} + (portable ? {'calls': calls} : {})
foreach name, program : macos_programs
  test(name + '-file-macos', program, args: 'file', suite: 'contract', protocol: 'tap',
      env: contract_env + 'PAWL_TEST_MACOS_FILES=1', timeout: 600)
endforeach
oom_wraps = []
foreach name : ['malloc', 'calloc', 'realloc', 'strdup', 'strndup']
  oom_wraps += '-Wl,--wrap=' + name
endforeach
test('oom', executable('oom', 'oom.c', dependencies: [internal_dep, cmocka], link_args: oom_wraps),
    suite: 'contract', protocol: 'tap', env: contract_env, timeout: 60)
subdir('guard')
