# The PostgreSQL module: advisory locks of one primary.
libpq = dependency('libpq')
embed_sql = [find_program('python3'), files('embed.py')]
pawl_sql = custom_target('pawl-sql', output: ['pawl.sql', 'pawl_sql.c'],
    command: [embed_sql, 'pawl_sql', '@OUTPUT@', '@INPUT@'], depend_files: 'sql/ownership.sql',
    input: files('sql/begin.sql', 'sql/token.sql', 'sql/session.sql', 'sql/lock.sql',
                 'sql/fence.sql', 'sql/guard.sql', 'sql/protect.sql', 'sql/upgrade_guards.sql',
                 'sql/privileges.sql', 'sql/end.sql'))
connect_sql = custom_target('connect-sql', output: ['connect.sql', 'connect_sql.c'],
    command: [embed_sql, 'pawl_connect_sql', '@OUTPUT@', '@INPUT@'],
    depend_files: 'sql/ownership.sql', input: 'sql/connect.sql')
postgresql_module = shared_module('pawl-postgresql', 'connect.c', 'conninfo.c', 'doctor.c', 'dsn.c', 'guard.c', 'key.c', 'look.c', 'postgresql.c', 'question.c', 'refusal.c', 'schema.c', 'session.c', 'statement.c', guard_shared, pawl_sql[1], connect_sql[1], name_prefix: '',
    dependencies: [base_dep, libpq], install: true, install_dir: modules_dir)

# pawl_postgres.h: a library of its own, because it works on the program's connection.
libpawl_postgres = library('pawl-postgres', 'transaction.c', 'guarded.c', 'refusal.c', dependencies: [base_dep, libpq],
    link_args: '-Wl,--version-script=' + meson.current_source_dir() / 'libpawl-postgres.map', link_depends: 'libpawl-postgres.map',
    version: meson.project_version(), soversion: 0, install: true)
libpawl_postgres_dep = declare_dependency(link_with: libpawl_postgres, include_directories: include, dependencies: libpq)
install_headers('../../include/pawl_postgres.h')
import('pkgconfig').generate(libpawl_postgres, name: 'libpawl-postgres', filebase: 'libpawl-postgres', requires: libpq,
    description: 'locks with fencing tokens inside PostgreSQL transactions')
