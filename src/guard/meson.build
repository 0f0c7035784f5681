# What the kinds in modules have in them too.
guard_shared = files('judge.c', 'record.c', 'record_file.c')
guard_sources = files('dir.c', 'guard.c', 'judge.c', 'record.c', 'record_file.c', 'wait_queue.c')

sqlite = dependency('sqlite3', required: get_option('sqlite'))
if sqlite.found()
  shared_module('pawl-guard-sqlite', 'sqlite.c', 'record.c', 'wait_queue.c', name_prefix: '', include_directories: include,
      dependencies: [base_dep, sqlite], install: true, install_dir: modules_dir)
endif
