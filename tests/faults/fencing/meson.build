# Runs the code of docs/fencing.md. Python cannot load a libpawl that was built with a sanitizer.
if get_option('b_sanitize') != 'none' or not have_redis or 'postgresql' not in server_backends
  subdir_done()
endif

fencing = find_program('run')
fencing_options = {
  'suite': 'system',
  'protocol': 'tap',
  'env': {'BUILD': meson.project_build_root(), 'PAWL_BIN': pawl.full_path()},
  'depends': [pawl, postgresql_module, redis_module],
  'timeout': 300,
}

fencing_command = []
foreach service : ['postgresql', 'mysql', 'redis', 'redis_cluster']
  fencing_command += [with_server, service, '--']
endforeach
fencing_command += [files('run'), 'postgresql', 'postgresql-serializable', 'postgresql-sql', 'http',
  'mariadb', 'mariadb-sql', 'sqlite', 'redis', 'redis-cluster', 'redis-lua']
test('fencing', find_program('env'), args: fencing_command, kwargs: fencing_options)

foreach stores : [['mysql', 'mysql-sql'], ['mongodb'], ['cassandra'], ['dynamodb'], ['s3']]
  test('fencing-' + stores[0], fencing, args: ['--start', stores], kwargs: fencing_options)
endforeach
