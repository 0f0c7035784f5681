# PostgreSQL: real servers, through pawl.h, pawl_postgres.h and SQL.
if 'postgresql' in get_option('backends')
  postgresql_test_deps = [libpawl_dep, libpawl_postgres_dep, base_dep, server_dep, test_support_dep,
      cmocka]
  postgresql_tests = {'postgresql': ['postgresql.c', 'sql.c'],
      'postgresql_transaction': ['transaction.c', 'sql.c'],
      'postgresql_install': ['install.c', 'sql.c'], 'postgresql_crash': ['crash.c', 'sql.c'],
      'postgresql_names': ['names.c', 'sql.c'],
      'postgresql_guard': ['guard.c', 'sql.c'],
      'postgresql_fence': ['fence.c', 'fenced.c', 'sql.c'],
      'postgresql_protect': ['protect.c', 'fenced.c', 'sql.c'],
      'postgresql_tokens': ['tokens.c', 'sql.c',
      files('../../../src/backends/postgresql/key.c',
      '../../../src/backends/postgresql/statement.c')]}
  # Session scope.
  postgresql_tests += {'postgresql_queue': ['queue.c', 'holding.c', 'sql.c'],
      'postgresql_scale': ['scale.c', 'holding.c', 'sql.c'],
      'postgresql_connect': ['connect.c', 'holding.c', 'sql.c'],
      'postgresql_loss': ['loss.c', 'holding.c', 'sql.c']}
  foreach name, sources : postgresql_tests
    test(name, executable(name == 'postgresql' ? 'postgresql_system' : name, sources,
        dependencies: postgresql_test_deps),
         depends: postgresql_module, suite: 'system', protocol: 'tap',
         env: ['CMOCKA_MESSAGE_OUTPUT=TAP'], timeout: 480)
  endforeach
  test('postgresql_pooler',
       executable('postgresql_pooler', 'pooler.c', 'sql.c', dependencies: postgresql_test_deps),
       depends: [postgresql_module, pawl], suite: 'system', protocol: 'tap', timeout: 480,
       env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path()])
  test('postgresql_bench_targets',
      executable('postgresql_bench_targets', 'bench_targets.c', 'sql.c', bench_runner,
      dependencies: postgresql_test_deps + [jansson]),
       depends: [postgresql_module, pawl_lab], suite: 'system', protocol: 'tap', is_parallel: false,
       priority: -1, timeout: 240,
       env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_LAB=' + pawl_lab.full_path()])
endif
