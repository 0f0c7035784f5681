# Tests on real PostgreSQL servers, through pawl.h, pawl_postgres.h and SQL.
if 'postgresql' not in get_option('backends')
  subdir_done()
endif

postgresql_test_deps = [
  libpawl_dep, libpawl_postgres_dep, base_dep, server_dep, test_support_dep, cmocka,
]
postgresql_test_deps += declare_dependency(
  link_with: static_library(
    'postgresql-helpers', 'fenced.c', 'locking.c', 'sql.c',
    dependencies: postgresql_test_deps,
  ),
)

statement_sources = files(
  '../../../../src/backends/postgresql/key.c',
  '../../../../src/backends/postgresql/statement.c',
)
postgresql_tests = {
  'postgresql': 'postgresql.c',
  'postgresql_connect': 'connect.c',
  'postgresql_crash': 'crash.c',
  'postgresql_fence': 'fence.c',
  'postgresql_install': 'install.c',
  'postgresql_loss': 'loss.c',
  'postgresql_names': 'names.c',
  'postgresql_pipeline': 'pipeline.c',
  'postgresql_pooled': 'pooled.c',
  'postgresql_pooler': 'pooler.c',
  'postgresql_protect': 'protect.c',
  'postgresql_queue': 'queue.c',
  'postgresql_scale': 'scale.c',
  'postgresql_tokens': ['tokens.c', statement_sources, client_sql],
  'postgresql_transaction': 'transaction.c',
}
foreach name, sources : postgresql_tests
  program_name = name == 'postgresql' ? 'postgresql_system' : name
  test(
    name,
    executable(program_name, sources, dependencies: postgresql_test_deps),
    depends: [postgresql_module, pawl, skew_module],
    env: ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path()],
    suite: 'system',
    protocol: 'tap',
    timeout: 480,
  )
endforeach
