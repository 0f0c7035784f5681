# Each program links a backend's objects, and replaces the functions that would reach a server.
dialogues = {}
if with_redis
  dialogues += {'redis': [redis_module, redis_deps, ['resp.c'], ['resp_link_open']]}
endif
if 'redlock' in get_option('backends')
  dialogues += {'redlock': [redlock_module, redlock_deps, ['resp.c'], ['resp_link_open']]}
endif
if 'etcd' in get_option('backends')
  dialogues += {'etcd': [etcd_module, etcd_deps, [etcd_messages[0]], ['etcd_task_send',
      'etcd_token_prepare', 'etcd_notify_add_watch', 'etcd_notify_is_watching',
      'etcd_notify_cancel_watch']]}
endif
if 'mysql' in get_option('backends')
  dialogues += {'mysql': [mysql_module, mysql_deps, [], ['sql_query', 'sql_run_prepared',
      'sql_next_row', 'sql_is_closed', 'sql_connect', 'sql_connect_to_schema', 'sql_disconnect']]}
endif
if 'postgresql' in get_option('backends')
  dialogues += {'postgresql': [postgresql_module, postgresql_deps, [], ['pg_connect',
      'pg_disconnect', 'pg_pipeline_flush', 'pg_pipeline_process', 'pg_error_has_state',
      'pg_wait_start', 'pg_wait_resume', 'pg_query_simple', 'socket_keepalive_silence_ms']]}
endif

foreach name, needs : dialogues
  wraps = []
  foreach function : needs[3] + ['clock_gettime', 'random_bytes', 'random_between', 'malloc', 'calloc']
    wraps += '-Wl,--wrap=' + function
  endforeach
  exe = executable('dialogues-' + name, 'dialogue.c', name + '.c', needs[2],
      objects: needs[0].extract_all_objects(recursive: false), dependencies: needs[1],
      include_directories: test_inc, link_args: wraps)
  test('dialogues-' + name, exe, args: meson.current_source_dir() / name + '.txt', suite: 'unit',
      protocol: 'tap')
endforeach
