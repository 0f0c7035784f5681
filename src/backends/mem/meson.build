mem_sources = files(
  'backend.c',
  'guard.c',
  'store.c',
)
