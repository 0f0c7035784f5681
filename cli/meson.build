# A verb is one file here and one row in main.c.
pawl_sources = files(
  'cli.c', 'config.c', 'lock_name.c', 'main.c', 'open.c', 'options.c', 'secrets.c',
  'run.c', 'front.c', 'holder.c', 'hear.c', 'child.c', 'tree.c', 'loss.c', 'nested.c', 'report.c', 'receipt.c', 'metrics.c', 'watch.c',
  'hold.c', 'handle.c', 'release.c',
  'demo.c', 'guard.c', 'guard_exec.c', 'guard_show.c', 'guard_subject.c', 'guard_test.c', 'seal.c',
  'who.c', 'people.c', 'follow.c', 'break.c', 'doctor.c', 'setup.c', 'init.c', 'token.c', 'version.c',
)
pawl = executable('pawl', pawl_sources, dependencies: [base_dep, libpawl_dep], install: true,
    install_rpath: get_option('prefix') / get_option('libdir'))
