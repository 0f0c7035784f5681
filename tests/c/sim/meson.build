# The linker redirects these functions to system.c.
sim_wraps = []
foreach name : ['clock_gettime', 'random_bytes', 'random_between', 'thread_start', 'thread_join',
    'thread_park', 'thread_unpark', 'pthread_mutex_lock', 'pthread_mutex_unlock', 'eventfd',
    'eventfd_read', 'eventfd_write', 'timerfd_create', 'timerfd_settime', 'close', 'fcntl',
    'fcntl64', 'socketpair', 'send', 'recv', 'shutdown', 'poller_open_set', 'poller_add_input',
    'poll']
  sim_wraps += '-Wl,--wrap=' + name
endforeach
sim_world = static_library('simworld', 'application.c', 'invariants.c', 'scheduler.c', 'system.c',
    'world.c', '../lib/virtual_clock.c', '../lib/fault.c', '../lib/lease_backend.c',
    '../lib/session_backend.c', include_directories: test_inc, dependencies: base_dep)
sim_options = {'include_directories': test_inc, 'link_with': [sim_world, core, base],
    'dependencies': [base_dep, dl], 'link_args': sim_wraps}
test('sim', executable('sim', 'sim.c', kwargs: sim_options), suite: 'sim', protocol: 'tap',
    timeout: 900)
test('latency', executable('sim-latency', 'latency.c', kwargs: sim_options), suite: 'sim',
    protocol: 'tap', timeout: 60)
# As a unit test, it also runs under CI's sanitizers.
test('stories', executable('sim-stories', 'stories.c', 'transcript.c', kwargs: sim_options),
    suite: ['sim', 'unit'], protocol: 'tap', timeout: 60)

test('semaphores', executable('sim-semaphores', 'semaphores.c', kwargs: sim_options), suite: 'sim',
    protocol: 'tap', timeout: 120)

# One program contains all mutants. The mutated files precede the archive on the link line, so they
# replace the originals.
python = find_program('python3')
broken_py = files('broken.py')
broken_sources = [custom_target('broken-table', command: [python, broken_py, '--table'],
    capture: true, output: 'broken_table.c')]
foreach path : run_command(python, broken_py, '--sources', check: true).stdout().split()
  broken_sources += custom_target('broken-' + path.underscorify(),
      command: [python, broken_py, '@INPUT@'], input: meson.project_source_root() / 'src' / path,
      capture: true, output: 'broken_@PLAINNAME@')
endforeach
test('broken', executable('sim-broken', 'broken.c', broken_sources, kwargs: sim_options),
    suite: ['sim', 'slow'], protocol: 'tap', timeout: 900)

# This program checks the token rules against random failure histories.
test('tokens', executable('sim-tokens', 'tokens.c', dependencies: [base_dep, cc.find_library('m')]),
    suite: 'sim', protocol: 'tap', timeout: 60)
