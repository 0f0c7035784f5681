backends = get_option('backends')

# Helpers that are linked into the library and into each module. They need only libc.
base = static_library(
  'base',
  'base/abi_struct.c',
  'base/backoff.c',
  'base/error.c',
  'base/heap.c',
  'base/holder_info.c',
  'base/map.c',
  'base/metrics.c',
  'base/percent.c',
  'base/redact.c',
  'base/sha256.c',
  'base/token.c',
  'base/url.c',
  'base/utf8.c',
  'net/dial.c',
  'net/resolve.c',
  'os/clock.c',
  'os/fs.c',
  'os/process.c',
  'os/random.c',
  include_directories: [include, source],
  dependencies: threads,
  pic: true,
)
base_dep = declare_dependency(
  link_with: base,
  include_directories: [include, source],
  dependencies: threads,
)

subdir('net')
subdir('guard')

# These two backends are part of the library.
subdir('backends/file')
subdir('backends/mem')

core = static_library(
  'core',
  'api/admin.c',
  'api/client.c',
  'api/doctor.c',
  'api/events.c',
  'api/guard.c',
  'api/lock.c',
  'api/registry.c',
  'core/event_queue.c',
  'core/lease.c',
  'core/local_queue.c',
  'core/lock.c',
  'core/notifier.c',
  'core/observer.c',
  'core/pool.c',
  'core/validity.c',
  'core/worker.c',
  guard_sources,
  file_sources,
  mem_sources,
  dependencies: [base_dep, dl],
  pic: true,
)
libpawl = library(
  'pawl',
  link_whole: [base, core],
  link_args: '-Wl,--version-script=' + meson.current_source_dir() / 'libpawl.map',
  link_depends: 'libpawl.map',
  dependencies: [threads, dl],
  version: meson.project_version(),
  soversion: 0,
  install: true,
)
libpawl_dep = declare_dependency(link_with: libpawl, include_directories: include)

# The whole library with its internal symbols, for tests.
internal_dep = declare_dependency(
  link_whole: [base, core],
  include_directories: [include, source],
  dependencies: [threads, dl],
)

# Every other backend is a module, pawl-NAME.so, which is loaded on first use.
module_options = {'name_prefix': '', 'install': true, 'install_dir': modules_dir}
foreach name : backends
  subdir('backends' / name)
endforeach

sqlite = dependency('sqlite3', required: get_option('sqlite'))
if sqlite.found()
  subdir('backends/sqlite')
endif
