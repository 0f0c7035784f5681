# Other people's Redis clients, by Debian's Python, on a server of its own.
if 'redis' in get_option('backends')
  test('redis-peers', with_server,
      args: ['redis', '--', '/usr/bin/python3', files('redis_peers.py'), pawl],
       depends: redis_module, suite: 'interop', protocol: 'tap', timeout: 120)
endif
subdir('flock')
