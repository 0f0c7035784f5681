mem_sources = files(
  'backend.c',
  'store.c',
)
