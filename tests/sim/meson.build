# The linker redirects the core's polling, eventfds and random numbers to the scheduler.
sim_wraps = []
foreach name : ['poll', 'eventfd', 'eventfd_read', 'eventfd_write', 'close', 'random_bytes',
    'random_between']
  sim_wraps += '-Wl,--wrap=' + name
endforeach
sim_world = static_library('simworld', 'scheduler.c', 'world.c', '../lib/virtual_clock.c',
    '../lib/fault.c', '../lib/lease_backend.c', include_directories: test_inc,
    dependencies: base_dep)
sim = executable('sim', 'sim.c', include_directories: test_inc, link_with: [sim_world, core, base],
    dependencies: [base_dep, dl], link_args: sim_wraps)
test('sim', sim, suite: 'sim', protocol: 'tap', timeout: 120)

# Each mutant gets its own program. The mutated file precedes the archive on the link line, so it
# replaces the original.
python = find_program('python3')
broken_py = files('broken.py')
foreach line : run_command(python, broken_py, '--list', check: true).stdout().strip().split('\n')
  id = line.split(';')[0]
  source_file = meson.project_source_root() / 'src' / line.split(';')[1]
  broken_source = custom_target('broken-' + id,
      command: [python, broken_py, id, '@INPUT@', '@OUTPUT@'], input: source_file,
      output: 'broken_' + id + '.c')
  exe = executable('broken-' + id, 'broken.c', broken_source, include_directories: test_inc,
      link_with: [sim_world, core, base], dependencies: [base_dep, dl], link_args: sim_wraps)
  test('broken-' + id, exe, args: [line.split(';')[2], line.split(';')[3]], suite: 'sim',
      protocol: 'tap', timeout: 240)
endforeach

# This program checks the token rules against random failure histories.
test('tokens', executable('sim-tokens', 'tokens.c', dependencies: [base_dep, cc.find_library('m')]),
    suite: 'sim', protocol: 'tap', timeout: 60)
