# pawl-lab, and the history checker as a library for the tests (history_dep: no jansson, no libpawl).
history = static_library('history', 'history.c', 'history_check.c', include_directories: [include, source])
history_dep = declare_dependency(link_with: history, include_directories: include_directories('.'))

jansson = dependency('jansson')
history_json = static_library('history_json', 'history_json.c',
    dependencies: [history_dep, base_dep, jansson])
history_json_dep = declare_dependency(link_with: history_json, dependencies: [history_dep, base_dep, jansson])

# server_dep starts real servers, puts a faulty network before them, and shifts their clocks; the tests use it too.
hiredis = dependency('hiredis')
libpq = dependency('libpq')
skew_module = shared_module('skew', 'skew.c', name_prefix: '', dependencies: dl, install: true, install_dir: modules_dir,
    override_options: 'b_sanitize=none') # it goes into servers that were not built so
servers = static_library('servers', 'server.c', 'server_redis.c', 'server_postgres.c', 'server_etcd.c', 'proxy.c', 'socket_of.c',
    '../src/postgresql/conninfo.c',
    dependencies: [base_dep, hiredis, libpq],
    c_args: ['-DSKEW_BUILT="' + meson.current_build_dir() / 'skew.so"',
             '-DSKEW_INSTALLED="' + get_option('prefix') / modules_dir / 'skew.so"'])
server_dep = declare_dependency(link_with: servers, include_directories: include_directories('.'),
    dependencies: [base_dep, hiredis, libpq])

scenario_files = []
foreach name : ['zombie', 'partition', 'late_duplicate', 'stale_release', 'lost_reply', 'wrapper_killed', 'herd', 'redis_clock', 'redis_failover', 'redlock',
                'postgresql', 'pooler_starve', 'etcd', 'file']
  scenario_files += 'scenarios' / name + '.c'
endforeach
lab_etcd = [[], [], []] # sources, arguments, dependencies: its floor speaks by the backend's own gRPC
if 'etcd' in get_option('backends')
  lab_etcd = [['driver_etcd.c', etcd_wire, etcd_messages[0]], '-DLAB_ETCD', [nghttp2, protobuf_c, tls_dep, etcd_codec_dep]]
endif
pawl_lab = executable('pawl-lab', 'main.c', 'bank.c', 'bank_job.c', '../cli/secrets.c', 'check.c', 'bench.c', 'bench_print.c', 'bench_report.c', 'measure.c', 'driver.c',
    'folder.c', 'histogram.c', 'list.c', 'picture.c', 'report.c', 'run.c', 'scenarios.c', 'stage.c', 'story.c', 'story_json.c', 'torture.c', 'torture_verdict.c', 'torture_wrong.c', 'up.c', 'worker.c',
    'plain.c', 'plain_etcd.c', 'plain_file.c', 'plain_postgresql.c', 'plain_redis.c',
    'driver_file.c', 'driver_postgresql.c', 'driver_redis.c', 'driver_redlock.c', 'scenario_cycle.c', 'scenario_turns.c', 'scenario_many.c', scenario_files, lab_etcd[0],
    dependencies: [history_json_dep, libpawl_dep, server_dep, jansson, threads, cc.find_library('m'), lab_etcd[2]], c_args: lab_etcd[1],
    include_directories: '../src/etcd',
    install: true)
peer_worker = executable('peer_worker', 'peer_worker.c', 'measure.c', dependencies: [libpawl_dep, base_dep, threads])
