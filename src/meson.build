# base: leaf helpers without state, linked into the library and into each module.
base = static_library('base', 'about.c', 'backoff.c', 'clock.c', 'error.c', 'fs.c', 'map.c', 'metrics.c', 'percent.c', 'process.c', 'random.c', 'redact.c', 'resolve.c', 'sha256.c', 'sized.c', 'token.c', 'url.c', 'utf8.c',
    include_directories: include, dependencies: threads, pic: true)
base_dep = declare_dependency(link_with: base, include_directories: [include, source], dependencies: threads)

core_sources = files('acquire.c', 'break.c', 'doctor.c', 'client.c', 'event.c', 'heap.c', 'hub.c', 'init.c', 'keeper.c', 'lease.c', 'life.c', 'lock.c', 'module.c',
    'names.c', 'observer.c', 'session.c', 'tokens.c')
subdir('mem')
subdir('file')
subdir('guard')
core = static_library('core', core_sources, mem_sources, file_sources, guard_sources,
    dependencies: [base_dep, dl], pic: true)
libpawl = library('pawl', link_whole: [base, core], include_directories: include,
    link_args: '-Wl,--version-script=' + meson.current_source_dir() / 'libpawl.map', link_depends: 'libpawl.map',
    dependencies: [threads, dl], version: meson.project_version(), soversion: 0, install: true)
libpawl_dep = declare_dependency(link_with: libpawl, include_directories: include)
# For the tests: everything, with its insides visible.
internal_dep = declare_dependency(link_whole: [base, core], include_directories: [include, source],
    dependencies: [threads, dl])

# Shared by the modules that speak TLS themselves.
openssl = dependency('openssl')
tls_dep = declare_dependency(link_with: static_library('tls', 'tls.c', dependencies: [base_dep, openssl], pic: true),
    dependencies: openssl)

# One connection to a Redis server, shared by the modules that have such.
if 'redis' in get_option('backends') or 'redlock' in get_option('backends')
  hiredis = dependency('hiredis')
  resp_dep = declare_dependency(dependencies: [hiredis, tls_dep], include_directories: include_directories('redis'),
      link_with: static_library('resp', 'redis/greet.c', 'redis/place.c', 'redis/rights.c', 'redis/verdict.c', 'redis/wire.c', pic: true,
                                dependencies: [base_dep, hiredis, tls_dep]))
endif

# One folder a backend; each defines a module pawl-<name>.so.
foreach name : get_option('backends')
  subdir(name)
endforeach
