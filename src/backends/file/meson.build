file_sources = files(
  'admin.c',
  'backend.c',
  'directory.c',
  'doctor.c',
  'guard.c',
  'lock.c',
  'lockfile.c',
  'name.c',
  'path.c',
  'token.c',
  'token_clock.c',
  'waiter.c',
)
