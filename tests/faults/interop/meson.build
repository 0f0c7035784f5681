# Tests mutual exclusion with other Redis clients. Only the system Python finds their packages.
if 'redis' in get_option('backends')
  test('redis-peers', with_server,
      args: ['redis', '--', '/usr/bin/python3', files('redis_peers.py'), pawl],
       depends: redis_module, suite: 'system', protocol: 'tap', timeout: 120)
endif
subdir('flock')
